// Package kubernetes runs the storage tests of the Kubernetes API server.
package kubernetes

import (
	"context"
	"maps"
	"os"
	"os/exec"
	"path"
	"path/filepath"
	"reflect"
	"regexp"
	"runtime"
	"slices"
	"strings"
	"testing"

	"github.com/go-logr/logr"
	"k8s.io/apiserver/pkg/features"
	"k8s.io/apiserver/pkg/storage"
	"k8s.io/apiserver/pkg/storage/etcd3"
	"k8s.io/apiserver/pkg/storage/feature"
	suite "k8s.io/apiserver/pkg/storage/testing"
	utilfeature "k8s.io/apiserver/pkg/util/feature"
	"k8s.io/component-base/featuregate"
	gatetesting "k8s.io/component-base/featuregate/testing"
	"k8s.io/klog/v2"

	"quorate/tests/servers"
)

// Functions of the suite that no case calls, and why.
var exceptions = map[string]string{
	"RunTestOptionalWatchBookmarksWithCorrectResourceVersion": "only the watch cache sends these bookmarks, not the etcd3 store",
}

// A testCase calls one function of the suite.
type testCase struct {
	function string
	// Tells apart the cases of one function.
	variant string
	// Feature gates that are off. All others have their defaults.
	disabled []featuregate.Feature
	run      func(context.Context, *testing.T, *store)
}

func nameOf(function any) string {
	return path.Ext(runtime.FuncForPC(reflect.ValueOf(function).Pointer()).Name())[1:]
}

// A case for a function that needs only the store, as one of the suite's interfaces.
func plain[S any](function func(context.Context, *testing.T, S)) testCase {
	run := func(ctx context.Context, t *testing.T, s *store) { function(ctx, t, any(s).(S)) }
	return testCase{function: nameOf(function), run: run}
}

// A case for a function that needs one more argument.
func with[S, A any](function func(context.Context, *testing.T, S, A), argument func(*store) A) testCase {
	run := func(ctx context.Context, t *testing.T, s *store) { function(ctx, t, any(s).(S), argument(s)) }
	return testCase{function: nameOf(function), run: run}
}

func storedPod(s *store) suite.KeyValidation  { return s.checkStoredPod }
func listCost(s *store) suite.CallsValidation { return s.checkListCost }
func compaction(s *store) suite.Compaction    { return s.compact }
func increase(s *store) suite.IncreaseRVFunc  { return s.raiseRevision }
func corruption(*store) error                 { return newCorruptObjectError(context.Background()) }

func (c testCase) named(variant string) testCase {
	c.variant = variant
	return c
}

func (c testCase) without(feature featuregate.Feature) testCase {
	c.disabled = []featuregate.Feature{feature}
	return c
}

// The same case for an API server that lists with Range instead of RangeStream, as all do before version 1.37.
func (c testCase) paged() testCase { return c.named("Paged").without(features.EtcdRangeStream) }

var list = testCase{function: "RunTestList", run: func(ctx context.Context, t *testing.T, s *store) {
	suite.RunTestList(ctx, t, s, s.compact, false, s.lists)
	// The store would silently fall back to Range.
	streams := s.reads.GetStreamReadsAndReset()
	if utilfeature.DefaultFeatureGate.Enabled(features.EtcdRangeStream) && !(streams > 0 && supportsRangeStream()) {
		t.Error("the lists have not used RangeStream")
	}
}}

var consistentList = testCase{function: "RunTestConsistentList", run: func(ctx context.Context, t *testing.T, s *store) {
	suite.RunTestConsistentList(ctx, t, s, s.raiseRevision, false, true, false)
}}

var cases = []testCase{
	plain(suite.RunTestCreateWithTTL),
	plain(suite.RunTestCreateWithKeyExist),
	plain(suite.RunTestGet),
	plain(suite.RunTestUnconditionalDelete),
	plain(suite.RunTestConditionalDelete),
	plain(suite.RunTestDeleteWithSuggestion),
	plain(suite.RunTestDeleteWithSuggestionAndConflict),
	plain(suite.RunTestDeleteWithConflict),
	plain(suite.RunTestDeleteWithSuggestionOfDeletedObject),
	plain(suite.RunTestValidateDeletionWithSuggestion),
	plain(suite.RunTestValidateDeletionWithOnlySuggestionValid),
	plain(suite.RunTestPreconditionalDeleteWithSuggestion),
	plain(suite.RunTestPreconditionalDeleteWithOnlySuggestionPass),
	plain(suite.RunTestGetListRecursivePrefix),
	plain(suite.RunTestGuaranteedUpdateWithTTL),
	plain(suite.RunTestGuaranteedUpdateWithConflict),
	plain(suite.RunTestGuaranteedUpdateWithSuggestionAndConflict),
	plain(suite.RunTestListPaging),
	plain(suite.RunTestNamespaceScopedList),
	plain(suite.RunTestKeySchema),
	plain(suite.RunTestWatch),
	plain(suite.RunTestDeleteTriggerWatch),
	plain(suite.RunTestWatchFromNonZero),
	plain(suite.RunTestDelayedWatchDelivery),
	plain(suite.RunTestWatchContextCancel),
	plain(suite.RunTestWatcherTimeout),
	plain(suite.RunTestWatchDeleteEventObjectHaveLatestRV),
	plain(suite.RunTestWatchInitializationSignal),
	plain(suite.RunTestClusterScopedWatch),
	plain(suite.RunTestNamespaceScopedWatch),
	plain(suite.RunSendInitialEventsBackwardCompatibility),
	plain(suite.RunTestListResourceVersionMatch),
	plain(suite.RunTestGuaranteedUpdateChecksStoredData),
	plain(suite.RunTestTransformationFailure),
	plain(suite.RunTestWatchError),
	plain(suite.RunWatchErrorIsBlockingFurtherEvents),
	plain(suite.RunWatchSemantics),
	plain(suite.RunWatchSemantics).paged(),
	plain(suite.RunWatchSemanticInitialEventsExtended),
	plain(suite.RunWatchSemanticInitialEventsExtended).paged(),
	plain(suite.RunWatchListMatchSingle),
	plain(suite.RunWatchListMatchSingle).paged(),
	list,
	list.paged(),
	consistentList,
	consistentList.paged(),
	with(suite.RunTestCreate, storedPod),
	with(suite.RunTestGuaranteedUpdate, storedPod),
	// With this feature, the compactor reads its key after a second, which would count as a request of the list.
	with(suite.RunTestListContinuation, listCost).without(features.ListFromCacheSnapshot),
	with(suite.RunTestListContinuationWithFilter, listCost).without(features.ListFromCacheSnapshot),
	with(suite.RunTestListPaginationRareObject, listCost).without(features.ListFromCacheSnapshot),
	with(suite.RunTestListInconsistentContinuation, compaction),
	with(suite.RunTestWatchFromZero, compaction),
	with(suite.RunOptionalTestProgressNotify, increase),
	with(suite.RunTestWatchDispatchBookmarkEvents, func(*store) bool { return false }),
	with(suite.RunTestWatchWithUnsafeDelete, corruption),
	with(suite.RunTestGetListWithoutErrorAggregation, corruption).without(features.AllowUnsafeMalformedObjectDeletion),
	{function: "RunTestGetListWithErrorAggregation", run: func(ctx context.Context, t *testing.T, s *store) {
		s.Interface = etcd3.NewStoreWithUnsafeCorruptObjectDeletion(s.Interface, pods)
		suite.RunTestGetListWithErrorAggregation(ctx, t, s, corruption(s))
	}},
	{function: "RunTestGetListNonRecursive", run: func(ctx context.Context, t *testing.T, s *store) {
		suite.RunTestGetListNonRecursive(ctx, t, s.raiseRevision, s)
	}},
	{function: "RunTestCompactRevision", run: func(ctx context.Context, t *testing.T, s *store) {
		suite.RunTestCompactRevision(ctx, t, s, s.raiseRevision, s.compact)
	}},
	{function: "RunTestStats", run: func(ctx context.Context, t *testing.T, s *store) {
		suite.RunTestStats(ctx, t, s, s.codec, s.transformer, false)
	}},
	{function: "RunTestStats", variant: "WithSizes", run: func(ctx context.Context, t *testing.T, s *store) {
		servers.Check(t, s.EnableResourceSizeEstimation(s.listKeys))
		suite.RunTestStats(ctx, t, s, s.codec, s.transformer, true)
	}},
	{function: "RunTestDeleteExpectedTransformOrDecodeError", variant: "InTransformer", run: func(ctx context.Context, t *testing.T, s *store) {
		suite.RunTestDeleteExpectedTransformOrDecodeError(ctx, t, s, s.breakTransformer)
	}},
	{function: "RunTestDeleteExpectedTransformOrDecodeError", variant: "InCodec", run: func(ctx context.Context, t *testing.T, s *store) {
		suite.RunTestDeleteExpectedTransformOrDecodeError(ctx, t, s, s.codec.isBroken.Store)
	}},
	{function: "RunTestDeleteWithConflictAndMissingExpectedTransformOrDecodeError", run: func(ctx context.Context, t *testing.T, s *store) {
		suite.RunTestDeleteWithConflictAndMissingExpectedTransformOrDecodeError(ctx, t, s, s.codec.isBroken.Store)
	}},
	{function: "RunTestDeleteWithSuggestionAndMissingExpectedTransformOrDecodeError", run: func(ctx context.Context, t *testing.T, s *store) {
		suite.RunTestDeleteWithSuggestionAndMissingExpectedTransformOrDecodeError(ctx, t, s)
	}},
}

func supportsRangeStream() bool {
	return feature.DefaultFeatureSupportChecker.Supports(storage.RangeStream)
}

// The cases count revisions, so each gets an empty server. Feature gates are global, so they run one after another.
func TestStorage(t *testing.T) {
	// The store logs every error that a case injects.
	klog.SetLogger(logr.Discard())
	servers.ForEachTarget(t, func(t *testing.T, target *servers.Target) {
		for _, c := range cases {
			t.Run(strings.TrimPrefix(strings.TrimPrefix(c.function, "Run"), "Test")+c.variant, func(t *testing.T) {
				for _, gate := range c.disabled {
					gatetesting.SetFeatureGateDuringTest(t, utilfeature.DefaultFeatureGate, gate, false)
				}
				c.run(t.Context(), t, newStore(t, target.Start(t, 1)[0]))
			})
		}
	})
}

// Notices the tests that a new version of Kubernetes adds.
func TestEveryFunctionIsCalledOrAnException(t *testing.T) {
	directory, err := exec.Command("go", "list", "-f", "{{.Dir}}", reflect.TypeFor[suite.KVRecorder]().PkgPath()).Output()
	servers.Check(t, err)
	files, err := filepath.Glob(filepath.Join(strings.TrimSpace(string(directory)), "*.go"))
	servers.Check(t, err)
	var exported []string
	for _, file := range files {
		source, err := os.ReadFile(file)
		servers.Check(t, err)
		for _, match := range regexp.MustCompile(`(?m)^func (Run\w+)`).FindAllSubmatch(source, -1) {
			if name := string(match[1]); !strings.HasPrefix(name, "RunBenchmark") {
				exported = append(exported, name)
			}
		}
	}
	known := slices.Collect(maps.Keys(exceptions))
	for _, c := range cases {
		known = append(known, c.function)
	}
	for _, name := range exported {
		if !slices.Contains(known, name) {
			t.Errorf("%s is neither called nor an exception", name)
		}
	}
	for _, name := range known {
		if !slices.Contains(exported, name) {
			t.Errorf("the suite has no function %s", name)
		}
	}
	t.Logf("%d functions, %d exceptions, %d cases", len(exported), len(exceptions), len(cases))
}
