package main

import (
	"context"
	"fmt"
	"log"
	"math/rand"
	"slices"
	"sync"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
)

const (
	busyKey, quietKey = "busy", "quiet"
	// A request or an event that takes longer is an error, and counts with this latency.
	requestTimeout = 10 * time.Second
	idleTime       = 3 * time.Second
	idleRounds     = 3
	// Random gaps of up to this length keep the gets out of step with the puts.
	maxGetGap = 30 * time.Millisecond
)

// Latencies by group, e.g. by application.
type latencies struct {
	sync.Mutex
	groups map[int][]time.Duration
}

func (l *latencies) add(group int, latency time.Duration) {
	l.Lock()
	defer l.Unlock()
	if l.groups == nil {
		l.groups = map[int][]time.Duration{}
	}
	l.groups[group] = append(l.groups[group], latency)
}

func (l *latencies) measure(group int, request func(context.Context) error) {
	ctx, cancel := context.WithTimeout(context.Background(), requestTimeout)
	defer cancel()
	start := time.Now()
	if succeeded(request(ctx)) {
		l.add(group, time.Since(start))
	} else {
		l.add(group, requestTimeout)
	}
}

// The mean of the groups' medians. A median over all groups would ignore the farthest region.
func (l *latencies) milliseconds() float64 {
	var sum time.Duration
	for _, group := range l.groups {
		slices.Sort(group)
		sum += group[len(group)/2]
	}
	return sum.Seconds() * 1000 / float64(len(l.groups))
}

func put(client *clientv3.Client, key, value string) func(context.Context) error {
	return func(ctx context.Context) error {
		_, err := client.Put(ctx, key, value)
		return err
	}
}

// All applications put together, and wait for all responses.
func putTogether(clients []*clientv3.Client, puts *latencies) {
	var running sync.WaitGroup
	for i, client := range clients {
		running.Go(func() { puts.measure(i, put(client, quietKey, randomValue(*valueBytes))) })
	}
	running.Wait()
}

func idle(clients []*clientv3.Client) report {
	var afterPause, withoutPause latencies
	putTogether(clients, &latencies{})
	for range idleRounds {
		time.Sleep(idleTime)
		putTogether(clients, &afterPause)
		putTogether(clients, &withoutPause)
	}
	return report{"idle_put_ms": afterPause.milliseconds(), "put_ms": withoutPause.milliseconds()}
}

// Measures the gets after the events, because gets can make a gateway fetch events sooner.
func busy(clients []*clientv3.Client) report {
	var puts, events, gets latencies
	putTogether(clients, &latencies{})
	getUntil(clients, time.Now().Add(time.Second), &latencies{})

	var running sync.WaitGroup
	count := int(duration.Seconds() * float64(*rate))
	for i, client := range clients {
		ctx, cancel := context.WithTimeout(context.Background(), *duration+requestTimeout)
		defer cancel()
		watch := client.Watch(ctx, busyKey, clientv3.WithCreatedNotify())
		if created := <-watch; !created.Created {
			log.Fatal("the watch was not created: ", created.Err())
		}
		running.Go(func() { receiveEvents(watch, count, i*len(clients), &events) })
	}
	putInTurns(clients, count, &puts)
	running.Wait()

	running.Go(func() { getUntil(clients, time.Now().Add(*duration), &gets) })
	putInTurns(clients, count, &latencies{})
	running.Wait()
	return report{"put_ms": puts.milliseconds(), "event_ms": events.milliseconds(), "get_ms": gets.milliseconds()}
}

// Each value names its application, and the start of its put.
func putInTurns(clients []*clientv3.Client, count int, puts *latencies) {
	var running sync.WaitGroup
	ticks := time.Tick(time.Second / time.Duration(*rate))
	for number := range count {
		<-ticks
		i := number % len(clients)
		value := fmt.Sprintf("%-*s", *valueBytes, fmt.Sprint(i, time.Now().UnixNano()))
		running.Go(func() { puts.measure(i, put(clients[i], busyKey, value)) })
	}
	running.Wait()
}

// Has a group for each application that puts, so that the events can be compared with the puts.
func receiveEvents(watch clientv3.WatchChan, count, firstGroup int, events *latencies) {
	for response := range watch {
		for _, event := range response.Events {
			var application int
			var start int64
			_, err := fmt.Sscan(string(event.Kv.Value), &application, &start)
			check(err)
			events.add(firstGroup+application, time.Since(time.Unix(0, start)))
		}
		if count -= len(response.Events); count <= 0 {
			return
		}
	}
	succeeded(fmt.Errorf("%d events have not arrived", count))
	for range count {
		events.add(firstGroup, requestTimeout)
	}
}

func getUntil(clients []*clientv3.Client, end time.Time, gets *latencies) {
	var running sync.WaitGroup
	for i, client := range clients {
		running.Go(func() {
			for time.Now().Before(end) {
				gets.measure(i, func(ctx context.Context) error {
					_, err := client.Get(ctx, quietKey)
					return err
				})
				time.Sleep(time.Duration(rand.Int63n(int64(maxGetGap))))
			}
		})
	}
	running.Wait()
}
