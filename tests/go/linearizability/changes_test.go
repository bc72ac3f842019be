package linearizability

import (
	"cmp"
	"context"
	"slices"

	"github.com/anishathalye/porcupine"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"

	"quorate/tests/servers"
)

// Tells each open write at which revision it may take effect, from the store's own record of its changes. Without that,
// the search would try all orders of the open writes. A false record can only make the check fail: the model still
// requires that the write explains all responses.
func (l *load) placeOpenWrites() {
	history := l.history
	var open []*porcupine.Operation
	isExplained := map[int64]bool{}
	for index, operation := range history {
		r, result := operation.Input.(request), operation.Output.(response)
		if result.isUnknown {
			open = append(open, &history[index])
		} else if r.kind == put || result.swapped || r.kind == remove && (result.items != items{}) {
			isExplained[result.revision] = true
		}
	}
	// Deletions of one key look the same. The earliest one fits wherever a later one does.
	slices.SortFunc(open, func(a, b *porcupine.Operation) int { return cmp.Compare(a.Call, b.Call) })
	for _, event := range l.readChanges() {
		revision := event.Kv.ModRevision
		index := slices.IndexFunc(open, func(write *porcupine.Operation) bool { return l.causes(write.Input.(request), event) })
		if index >= 0 && !isExplained[revision] {
			open[index].Output = response{isUnknown: true, revision: revision}
			open = slices.Delete(open, index, index+1)
		}
	}
}

func (l *load) causes(r request, event *mvccpb.Event) bool {
	if event.Type == mvccpb.Event_DELETE {
		return r.kind == remove && slices.Equal(l.name(r.key), event.Kv.Key)
	}
	return r.value == string(event.Kv.Value)
}

// Returns all changes so far. A write of the key after the last one marks their end.
func (l *load) readChanges() (events []*mvccpb.Event) {
	end := insist(l.t, pb.NewKVClient(l.connections[0]).Put, &pb.PutRequest{Key: l.name(keys)}).Header.Revision
	ctx, cancel := context.WithTimeout(l.t.Context(), servers.Patience)
	defer cancel()
	stream, err := pb.NewWatchClient(l.connections[1]).Watch(ctx)
	servers.Check(l.t, err)
	create := &pb.WatchCreateRequest{Key: l.name(0), RangeEnd: l.name(keys + 1), StartRevision: l.first}
	servers.Check(l.t, stream.Send(&pb.WatchRequest{RequestUnion: &pb.WatchRequest_CreateRequest{CreateRequest: create}}))
	for len(events) == 0 || events[len(events)-1].Kv.ModRevision < end {
		received, err := stream.Recv()
		if err != nil || received.Canceled {
			l.t.Fatalf("revision %d was acknowledged, but the watch ends after %d changes: %v %v", end, len(events), received, err)
		}
		events = append(events, received.Events...)
	}
	return slices.DeleteFunc(events, func(event *mvccpb.Event) bool { return slices.Equal(event.Kv.Key, l.name(keys)) })
}
