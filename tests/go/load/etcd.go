package main

import (
	"context"
	"fmt"
	"os"
	"strconv"

	clientv3 "go.etcd.io/etcd/client/v3"
	"golang.org/x/sync/errgroup"
)

// etcd's own client, with one connection.
type etcdClient struct {
	client *clientv3.Client
	number int
	// The last revision of each key that this client has seen.
	seen  map[string]int64
	lease clientv3.LeaseID
}

const (
	keyPrefix = "bench/"
	// etcd allows 128 operations in a transaction.
	putsPerTransaction = 100
	transactionBytes   = 256 << 10
	fillingWriters     = 8
	// What Quorate's history counts for an overwrite, besides the value. The true figure is a little higher.
	changeBytes = 450
)

// Updates start with absent keys in every run, so that runs against the same cluster are alike.
func updatePrefix() string {
	return fmt.Sprintf("%s%d/", keyPrefix, process)
}

var process = os.Getpid()

func keyName(prefix string, number int) string {
	return fmt.Sprintf("%s%08d", prefix, number)
}

// Returns once the server has responded on the new connection.
func dialEtcd() (*clientv3.Client, error) {
	connection, err := clientv3.New(clientv3.Config{Endpoints: []string{*server}, DialTimeout: requestTimeout})
	if err == nil {
		_, err = connection.Get(context.Background(), keyName(keyPrefix, 0))
	}
	return connection, err
}

func connectEtcd(number int) (client, error) {
	connection, err := dialEtcd()
	if err != nil {
		return nil, err
	}
	c := &etcdClient{client: connection, number: number, seen: map[string]int64{}}
	if *operation == "renew" {
		granted, err := connection.Grant(context.Background(), 60)
		if err != nil {
			return nil, err
		}
		c.lease = granted.ID
	}
	return c, nil
}

func createEtcdKeys() error {
	count := (*historyBytes + *valueBytes + changeBytes - 1) / (*valueBytes + changeBytes)
	if count > 0 || *operation == "get" || *operation == "list" {
		count += *keys
	}
	connection, err := dialEtcd()
	if err != nil {
		return err
	}
	defer connection.Close()
	step := min(putsPerTransaction, *keys, 1 + transactionBytes / *valueBytes)
	var writes errgroup.Group
	writes.SetLimit(fillingWriters)
	for first := 0; first < count; first += step {
		writes.Go(func() error {
			var puts []clientv3.Op
			value := make([]byte, *valueBytes)
			for i := first; i < min(first+step, count); i++ {
				copy(value, strconv.Itoa(i))
				puts = append(puts, clientv3.OpPut(keyName(keyPrefix, i%*keys), string(value)))
			}
			_, err := connection.Txn(context.Background()).Then(puts...).Commit()
			return err
		})
	}
	return writes.Wait()
}
