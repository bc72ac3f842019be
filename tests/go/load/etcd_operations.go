package main

import (
	"context"
	"fmt"

	clientv3 "go.etcd.io/etcd/client/v3"
)

func (c *etcdClient) run(number int, value []byte) error {
	ctx, cancel := context.WithTimeout(context.Background(), requestTimeout)
	defer cancel()
	key := keyName(keyPrefix, number)
	switch *operation {
	case "put":
		_, err := c.client.Put(ctx, key, string(value))
		return err
	case "get":
		return c.read(ctx, 1, key)
	case "list":
		return c.read(ctx, *keys, keyPrefix, clientv3.WithPrefix())
	case "update":
		// Each client has its own keys, so every comparison succeeds.
		own := number - number%*clients + c.number
		return c.update(ctx, keyName(updatePrefix(), own), string(value))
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
