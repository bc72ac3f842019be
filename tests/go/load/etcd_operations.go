package main

import (
	"context"
	"fmt"
	"math/rand"

	clientv3 "go.etcd.io/etcd/client/v3"
)

func (c *etcdClient) run(number int, value []byte) error {
	ctx, cancel := context.WithTimeout(context.Background(), requestTimeout)
	defer cancel()
	key := keyName(keyPrefix, number)
	switch *operation {
	case "put", "watch", "fan-out":
		return c.put(ctx, key, string(value))
	case "get":
		return c.read(ctx, 1, key)
	case "mixed":
		if rand.Intn(10) == 0 {
			return c.put(ctx, key, string(value))
		}
		return c.read(ctx, 1, key)
	case "list":
		return c.read(ctx, *keys, keyPrefix, clientv3.WithPrefix())
	case "update":
		// Each client has its own keys, so every comparison succeeds.
		own := number - number%*clients + c.number
		return c.update(ctx, keyName(updatePrefix(), own), string(value))
	case "contended-update":
		// All clients share the keys, so most comparisons fail and return the current value.
		return c.update(ctx, keyName(updatePrefix(), number), string(value))
	case "txn":
		return c.transact(ctx, key, string(value))
	case "renew":
		_, err := c.client.KeepAliveOnce(ctx, c.lease)
		return err
	}
	return fmt.Errorf("unknown operation %q; -help lists the operations", *operation)
}

// A linearizable read, which must find this many keys.
func (c *etcdClient) read(ctx context.Context, count int, key string, options ...clientv3.OpOption) error {
	found, err := c.client.Get(ctx, key, options...)
	if err == nil && len(found.Kvs) != count {
		return fmt.Errorf("found %d keys at %s instead of %d", len(found.Kvs), key, count)
	}
	return err
}

func (c *etcdClient) put(ctx context.Context, key, value string) error {
	written, err := c.client.Put(ctx, key, value)
	for _, watch := range c.watches {
		if err == nil {
			err = awaitRevision(watch, written.Header.Revision)
		}
	}
	return err
}

func awaitRevision(watch clientv3.WatchChan, revision int64) error {
	for change := range watch {
		if err := change.Err(); err != nil {
			return err
		}
		if events := change.Events; len(events) > 0 && events[len(events)-1].Kv.ModRevision >= revision {
			return nil
		}
	}
	return fmt.Errorf("the watch was closed before revision %d", revision)
}

// Writes a key if it has not changed, and reads it otherwise, as Kubernetes does.
func (c *etcdClient) update(ctx context.Context, key, value string) error {
	response, err := c.client.Txn(ctx).
		If(clientv3.Compare(clientv3.ModRevision(key), "=", c.seen[key])).
		Then(clientv3.OpPut(key, value)).
		Else(clientv3.OpGet(key)).
		Commit()
	if err != nil {
		return err
	}
	c.seen[key] = response.Header.Revision
	if !response.Succeeded {
		c.seen[key] = 0
		for _, item := range response.Responses[0].GetResponseRange().Kvs {
			c.seen[key] = item.ModRevision
		}
	}
	return nil
}

// Four gets and four puts.
func (c *etcdClient) transact(ctx context.Context, key, value string) error {
	var operations []clientv3.Op
	for i := 0; i < 4; i++ {
		next := fmt.Sprintf("%s/%d", key, i)
		operations = append(operations, clientv3.OpGet(next+"-"), clientv3.OpPut(next, value))
	}
	_, err := c.client.Txn(ctx).Then(operations...).Commit()
	return err
}
