package main

import (
	"context"
	"fmt"
	"sync"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
)

const (
	fillPrefix  = "fill/"
	bigPutBytes = 1_000_000
	// The puts run this long before and after a single large request.
	leadTime, settleTime = 2 * time.Second, 10 * time.Second
	// After this long without an acknowledgement, a pause is in progress.
	stallTime = time.Second
)

// Puts at -rate until the process exits.
type writer struct {
	sync.Mutex
	acknowledged int
	last         time.Time
	longestPause time.Duration
}

func startWriter(client *clientv3.Client) *writer {
	w := &writer{last: time.Now()}
	slots := make(chan struct{}, *inFlight)
	go func() {
		ticks := time.Tick(time.Second / time.Duration(*rate))
		for number := 0; ; number++ {
			slots <- struct{}{}
			go func() {
				w.put(client, fmt.Sprint("write/", number%*keys))
				<-slots
			}()
			<-ticks
		}
	}()
	return w
}

func (w *writer) put(client *clientv3.Client, key string) {
	if _, err := client.Put(context.Background(), key, randomValue(*valueBytes)); succeeded(err) {
		w.Lock()
		defer w.Unlock()
		w.acknowledged++
		w.longestPause = max(w.longestPause, time.Since(w.last))
		w.last = time.Now()
	}
}

func (w *writer) isStalled() bool {
	w.Lock()
	defer w.Unlock()
	return time.Since(w.last) > stallTime
}

func (w *writer) report(start time.Time) report {
	w.Lock()
	defer w.Unlock()
	current := time.Since(w.last)
	figures := report{
		"puts_per_s": float64(w.acknowledged) / time.Since(start).Seconds(),
		"pause_s":    max(w.longestPause, current).Seconds(),
	}
	if current > max(w.longestPause, stallTime) {
		figures["pause_s_cut_off"] = 1
	}
	return figures
}

func write(client *clientv3.Client) report {
	start, w := time.Now(), startWriter(client)
	time.Sleep(*duration)
	return w.report(start)
}

// Sends one large request beside the puts, and waits until the puts have recovered from it.
func writeBeside(client *clientv3.Client, request func(context.Context, *clientv3.Client) error) report {
	start, w := time.Now(), startWriter(client)
	time.Sleep(leadTime)
	limit, cancel := context.WithTimeout(context.Background(), *duration)
	defer cancel()
	sent := time.Now()
	isComplete := succeeded(request(limit, client))
	took := time.Since(sent)
	for (time.Since(sent) < took+settleTime || w.isStalled()) && limit.Err() == nil {
		time.Sleep(100 * time.Millisecond)
	}
	figures := w.report(start)
	figures["request_s"] = took.Seconds()
	if !isComplete {
		figures["request_s_cut_off"] = 1
	}
	return figures
}

func bigPut(ctx context.Context, client *clientv3.Client) error {
	_, err := client.Put(ctx, "big", randomValue(bigPutBytes))
	return err
}

// Reads what fill has written.
func list(ctx context.Context, client *clientv3.Client) error {
	found, err := client.Get(ctx, fillPrefix, clientv3.WithPrefix())
	if err == nil && len(found.Kvs) != *keys {
		return fmt.Errorf("found %d keys instead of %d", len(found.Kvs), *keys)
	}
	return err
}

// Receives what fill has written as the events of a watch.
func watchHistory(ctx context.Context, client *clientv3.Client) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	received := 0
	for response := range client.Watch(ctx, fillPrefix, clientv3.WithPrefix(), clientv3.WithRev(1)) {
		received += len(response.Events)
		if received >= *keys {
			return nil
		}
	}
	return fmt.Errorf("the watch has ended after %d events of %d", received, *keys)
}

func fill(client *clientv3.Client) report {
	for number := range *keys {
		_, err := client.Put(context.Background(), fmt.Sprint(fillPrefix, number), randomValue(*valueBytes))
		check(err)
	}
	return report{}
}
