package main

import (
	"context"
	"fmt"
	"sort"
	"strings"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
)

// Several watches on one stream. They are created and cancelled, and then some keys change.
type conversation struct {
	requests []*pb.WatchRequest
	puts     []*pb.PutRequest
}

func (g *generator) conversation() *conversation {
	drawn := &conversation{}
	for range 1 + g.Intn(8) {
		id := int64(g.Intn(4))
		if !g.likely() {
			cancel := &pb.WatchCancelRequest{WatchId: id}
			drawn.requests = append(drawn.requests, &pb.WatchRequest{RequestUnion: &pb.WatchRequest_CancelRequest{CancelRequest: cancel}})
			continue
		}
		key := g.key()
		create := &pb.WatchCreateRequest{Key: key, RangeEnd: g.end(key), WatchId: id, PrevKv: g.likely(), Fragment: g.likely()}
		switch g.Intn(10) {
		case 0:
			create.Key = nil
		case 1:
			create.StartRevision = -1
		}
		drawn.requests = append(drawn.requests, &pb.WatchRequest{RequestUnion: &pb.WatchRequest_CreateRequest{CreateRequest: create}})
	}
	for range g.Intn(3) {
		drawn.puts = append(drawn.puts, &pb.PutRequest{Key: g.key(), Value: g.value()})
	}
	return drawn
}

// Returns all that the server says, as text.
func (g *generator) converse(talk *conversation, to server) string {
	within, cancel := context.WithTimeout(context.Background(), time.Minute)
	defer cancel()
	stream, err := to.watch.Watch(within)
	require(err)

	var said []string
	open := map[int64]bool{}
	for _, request := range talk.requests {
		require(stream.Send(request))
		// The cancellation of an unknown watch gets no answer.
		if cancel := request.GetCancelRequest(); cancel != nil && !open[cancel.WatchId] {
			continue
		}
		answer, err := stream.Recv()
		require(err)
		said = append(said, answer.String())
		if answer.Canceled {
			delete(open, answer.WatchId)
		} else {
			open[answer.WatchId] = true
		}
	}
	for _, request := range talk.puts {
		put, err := to.kv.Put(within, request)
		require(err)
		g.latest = max(g.latest, put.Header.Revision)
	}
	if len(open) > 0 {
		said = append(said, eventsUntilProgress(within, stream)...)
	}
	return identity.ReplaceAllString(strings.Join(said, "\n"), "")
}

// Asks for a report of progress. It must come after all events, whose order across watches is undefined.
func eventsUntilProgress(within context.Context, stream pb.Watch_WatchClient) (all []string) {
	// A server may drop the request while a watch is behind.
	go func() {
		progress := &pb.WatchRequest{RequestUnion: &pb.WatchRequest_ProgressRequest{ProgressRequest: &pb.WatchProgressRequest{}}}
		for within.Err() == nil && stream.Send(progress) == nil {
			time.Sleep(200 * time.Millisecond)
		}
	}()
	for {
		answer, err := stream.Recv()
		require(err)
		if len(answer.Events) == 0 {
			sort.Strings(all)
			return append(all, answer.String())
		}
		for _, event := range answer.Events {
			all = append(all, fmt.Sprint(answer.WatchId, " ", event))
		}
	}
}
