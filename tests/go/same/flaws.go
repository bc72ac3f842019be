package main

import (
	"fmt"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
)

// The operations that etcd accepts in each list of a transaction.
const maxOperations = 128

// Draws a request with one field at or beyond its limit, as only a careless client sends it. One flaw is
// enough: for a request with several, the servers may report different ones.
func (g *generator) flawed() interface{} {
	get := &pb.RangeRequest{Key: g.key(), RangeEnd: []byte{0}}
	put := &pb.PutRequest{Key: g.key(), Value: []byte("x")}
	deletion := &pb.DeleteRangeRequest{Key: g.key()}
	comparison := g.comparison()
	negative := -1 - g.Int63n(2)
	flaws := []func() interface{}{
		func() interface{} { get.Key = nil; return get },
		func() interface{} { get.Limit = negative; return get },
		func() interface{} { get.Revision = negative; return get },
		func() interface{} { get.MinModRevision = negative; return get },
		func() interface{} { put.Key = nil; return put },
		func() interface{} { put.IgnoreValue = true; return put },
		func() interface{} { put.IgnoreLease, put.Lease = true, g.leaseID(); return put },
		func() interface{} { deletion.Key = nil; return deletion },
		func() interface{} { comparison.Key = nil; return comparison },
		func() interface{} { comparison.TargetUnion = nil; return comparison },
		func() interface{} { comparison.TargetUnion = g.comparison().TargetUnion; return comparison },
		func() interface{} { return withNumber(comparison, negative) },
		func() interface{} { return withNumber(comparison, negative) },
		func() interface{} { return &pb.TxnRequest{Success: []*pb.RequestOp{{}}} },
		func() interface{} { return g.longTransaction(maxOperations + g.Intn(2)) },
		func() interface{} { return &pb.LeaseRevokeRequest{} },
		func() interface{} { return &pb.LeaseTimeToLiveRequest{} },
		func() interface{} { return &pb.LeaseGrantRequest{ID: g.Int63(), TTL: 9_000_000_000 + g.Int63n(2)} },
		func() interface{} { return &pb.CompactionRequest{Revision: g.latest + 1} },
		func() interface{} { return &pb.AlarmRequest{Action: pb.AlarmRequest_GET} },
		func() interface{} { return &pb.AlarmRequest{Action: pb.AlarmRequest_DEACTIVATE} },
	}
	request := flaws[g.Intn(len(flaws))]()
	if comparison, ok := request.(*pb.Compare); ok {
		return &pb.TxnRequest{Compare: []*pb.Compare{comparison}}
	}
	// A documented difference: within a transaction, etcd takes a negative revision for a compacted one.
	if operation := asOperation(request); operation != nil && get.Revision == 0 && !g.likely() {
		return &pb.TxnRequest{Success: []*pb.RequestOp{operation}}
	}
	return request
}

func withNumber(comparison *pb.Compare, number int64) *pb.Compare {
	switch target := comparison.TargetUnion.(type) {
	case *pb.Compare_Version:
		target.Version = number
	case *pb.Compare_CreateRevision:
		target.CreateRevision = number
	case *pb.Compare_ModRevision:
		target.ModRevision = number
	}
	return comparison
}

func (g *generator) longTransaction(length int) *pb.TxnRequest {
	request := &pb.TxnRequest{}
	list := g.Intn(3)
	for i := range length {
		get := asOperation(&pb.RangeRequest{Key: fmt.Append(nil, "long", i)})
		switch list {
		case 0:
			request.Compare = append(request.Compare, g.comparison())
		case 1:
			request.Success = append(request.Success, get)
		default:
			request.Failure = append(request.Failure, get)
		}
	}
	return request
}

// Returns nil for a request that cannot be part of a transaction.
func asOperation(request interface{}) *pb.RequestOp {
	switch request := request.(type) {
	case *pb.RangeRequest:
		return &pb.RequestOp{Request: &pb.RequestOp_RequestRange{RequestRange: request}}
	case *pb.PutRequest:
		return &pb.RequestOp{Request: &pb.RequestOp_RequestPut{RequestPut: request}}
	case *pb.DeleteRangeRequest:
		return &pb.RequestOp{Request: &pb.RequestOp_RequestDeleteRange{RequestDeleteRange: request}}
	}
	return nil
}
