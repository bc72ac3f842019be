package kubernetes

import (
	"context"
	"errors"
	"strconv"
	"strings"
	"sync/atomic"
	"testing"

	clientv3 "go.etcd.io/etcd/client/v3"
	etcdkubernetes "go.etcd.io/etcd/client/v3/kubernetes"
	"go.uber.org/zap"
	"k8s.io/apimachinery/pkg/api/apitesting"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/apimachinery/pkg/runtime/schema"
	"k8s.io/apimachinery/pkg/runtime/serializer"
	"k8s.io/apiserver/pkg/apis/example"
	examplev1 "k8s.io/apiserver/pkg/apis/example/v1"
	"k8s.io/apiserver/pkg/storage"
	"k8s.io/apiserver/pkg/storage/etcd3"
	"k8s.io/apiserver/pkg/storage/feature"
	suite "k8s.io/apiserver/pkg/storage/testing"
	"k8s.io/apiserver/pkg/storage/value"
	"k8s.io/utils/clock"

	"quorate/tests/servers"
)

const (
	keyPrefix = "/pods/"
	// The suite expects this prefix on stored values.
	valuePrefix = "test!"
)

var pods = schema.GroupResource{Resource: "pods"}

// A store is the API server's etcd3 store, with the hooks that the suite needs.
type store struct {
	storage.Interface
	client      *clientv3.Client
	reads       *suite.KVRecorder
	lists       *suite.KubernetesRecorder
	codec       *breakableCodec
	prefixer    *suite.PrefixTransformer
	transformer *switchableTransformer
}

func newStore(t *testing.T, address string) *store {
	client, err := etcdkubernetes.New(clientv3.Config{Endpoints: []string{address}, Logger: zap.NewNop()})
	servers.Check(t, err)
	t.Cleanup(func() { client.Close() })
	s := &store{
		client:      client.Client,
		lists:       suite.NewKubernetesRecorder(client.Kubernetes),
		codec:       &breakableCodec{Codec: newPodCodec(t)},
		prefixer:    suite.NewPrefixTransformer([]byte(valuePrefix), false),
		transformer: &switchableTransformer{},
	}
	s.reads = suite.NewKVRecorder(client.KV, s.lists)
	client.KV, client.Kubernetes = s.reads, s.lists
	s.transformer.set(s.prefixer)

	// Kubernetes remembers in a global variable which calls a server lacks.
	feature.DefaultFeatureSupportChecker = feature.NewDefaultFeatureSupportChecker()
	compactor := etcd3.NewCompactor(s.client, 0, clock.RealClock{}, nil)
	t.Cleanup(compactor.Stop)
	// A lease lasts longer than its objects need, by this time. The suite waits at most 30 seconds for an expiry.
	leases := etcd3.NewDefaultLeaseManagerConfig()
	leases.ReuseDurationSeconds = 1
	versioner := storage.APIObjectVersioner{}
	inner, err := etcd3.New(client, compactor, s.codec,
		func() runtime.Object { return &example.Pod{} }, func() runtime.Object { return &example.PodList{} },
		"", keyPrefix, pods, s.transformer, leases, etcd3.NewDefaultDecoder(s.codec, versioner), versioner)
	servers.Check(t, err)
	t.Cleanup(inner.Close)
	s.Interface = inner
	return s
}

func newPodCodec(t *testing.T) runtime.Codec {
	scheme := runtime.NewScheme()
	metav1.AddToGroupVersion(scheme, metav1.SchemeGroupVersion)
	servers.Check(t, errors.Join(example.AddToScheme(scheme), examplev1.AddToScheme(scheme)))
	return apitesting.TestCodec(serializer.NewCodecFactory(scheme), examplev1.SchemeGroupVersion)
}

func (s *store) UpdateTransformer(modify suite.TransformerModifier) (revert func()) {
	s.transformer.set(modify(s.prefixer))
	return func() { s.transformer.set(s.prefixer) }
}

func (s *store) UpdatePrefixTransformer(modify suite.PrefixTransformerModifier) (revert func()) {
	return s.UpdateTransformer(func(value.Transformer) value.Transformer {
		// The suite changes its argument.
		return modify(suite.NewPrefixTransformer([]byte(valuePrefix), false))
	})
}

func (s *store) breakTransformer(isBroken bool) {
	if isBroken {
		s.transformer.set(brokenTransformer{s.prefixer})
	} else {
		s.transformer.set(s.prefixer)
	}
}

func (s *store) raiseRevision(ctx context.Context, t *testing.T) int64 {
	response, err := s.client.Put(ctx, "unrelated", "")
	servers.Check(t, err)
	return response.Header.Revision
}

// Compacts as an API server does, which also announces the revision in a key, and waits until the store has seen it.
func (s *store) compact(ctx context.Context, t *testing.T, resourceVersion string) {
	revision, err := strconv.ParseInt(resourceVersion, 10, 64)
	servers.Check(t, err)
	// An attempt with a stale version of that key only learns the current version.
	for version, compacted := int64(0), int64(0); compacted != revision; {
		version, _, compacted, err = etcd3.Compact(ctx, s.client, version, revision)
		servers.Check(t, err)
	}
	servers.Await(t, "the store knows of the compaction", func() bool { return s.CompactRevision() == revision })
}

// Requires that the server has a pod at this key, without the fields that the store must strip.
func (s *store) checkStoredPod(ctx context.Context, t *testing.T, key string) {
	response, err := s.client.Get(ctx, key)
	servers.Check(t, err)
	if len(response.Kvs) != 1 {
		t.Fatalf("the server lacks the key %s", key)
	}
	encoded, hasPrefix := strings.CutPrefix(string(response.Kvs[0].Value), valuePrefix)
	var pod example.Pod
	servers.Check(t, runtime.DecodeInto(s.codec, []byte(encoded), &pod))
	if !hasPrefix || pod.ResourceVersion != "" || pod.SelfLink != "" {
		t.Errorf("the key %s has the value %q", key, response.Kvs[0].Value)
	}
}

// Requires that a list has decoded exactly these objects, with no more requests than it needs: the store doubles
// its page size after each page. A server that returned short or long pages would change one of the counts.
func (s *store) checkListCost(t *testing.T, pageSize, objects uint64) {
	if decoded := s.prefixer.GetReadsAndReset(); decoded != objects {
		t.Errorf("the list has decoded %d objects instead of %d", decoded, objects)
	}
	pages := uint64(1)
	for pageSize > 0 && pageSize*(1<<pages-1) < objects {
		pages++
	}
	if requests := s.reads.GetReadsAndReset() + s.reads.GetStreamReadsAndReset(); requests != pages {
		t.Errorf("the list has taken %d requests instead of %d", requests, pages)
	}
}

func (s *store) listKeys(ctx context.Context) (keys []string, err error) {
	response, err := s.client.Get(ctx, keyPrefix, clientv3.WithPrefix(), clientv3.WithKeysOnly())
	if err != nil {
		return nil, err
	}
	for _, item := range response.Kvs {
		keys = append(keys, string(item.Key))
	}
	return keys, nil
}

// The store keeps the transformer with which it was created, but the suite replaces it during a test.
type switchableTransformer struct {
	current atomic.Pointer[value.Transformer]
}

func (s *switchableTransformer) set(next value.Transformer) { s.current.Store(&next) }

func (s *switchableTransformer) TransformFromStorage(ctx context.Context, data []byte, about value.Context) ([]byte, bool, error) {
	return (*s.current.Load()).TransformFromStorage(ctx, data, about)
}

func (s *switchableTransformer) TransformToStorage(ctx context.Context, data []byte, about value.Context) ([]byte, error) {
	return (*s.current.Load()).TransformToStorage(ctx, data, about)
}

var errInjected = errors.New("bits flipped")

type brokenTransformer struct{ value.Transformer }

func (brokenTransformer) TransformFromStorage(context.Context, []byte, value.Context) ([]byte, bool, error) {
	return nil, false, errInjected
}

// The type of this error is not exported, but an exported wrapper of transformers returns it.
func newCorruptObjectError(ctx context.Context) error {
	_, _, err := etcd3.WithCorruptObjErrorHandlingTransformer(brokenTransformer{}).TransformFromStorage(ctx, nil, nil)
	return err
}

type breakableCodec struct {
	runtime.Codec
	isBroken atomic.Bool
}

func (c *breakableCodec) Decode(data []byte, kind *schema.GroupVersionKind, into runtime.Object) (runtime.Object, *schema.GroupVersionKind, error) {
	if c.isBroken.Load() {
		return nil, nil, errInjected
	}
	return c.Codec.Decode(data, kind, into)
}
