// A closed-loop load for etcd and for ../peers: each client has its own connections, and sends
// its next request as soon as it has a response. Prints one JSON object. `cargo xtask compare` runs it.
package main

import (
	"encoding/json"
	"flag"
	"fmt"
	"math/rand"
	"os"
	"sync"
	"sync/atomic"
	"time"
)

var (
	system       = flag.String("system", "etcd", "etcd, or peer for the store on CometBFT or SmartBFT")
	operation    = flag.String("operation", "put", "put; for etcd also get, list, update or renew")
	server       = flag.String("server", "127.0.0.1:2379", "host:port; for a peer, those of all servers, separated by commas")
	clients      = flag.Int("clients", 16, "number of clients")
	keys         = flag.Int("keys", 10000, "number of keys")
	pause        = flag.Duration("pause", 0, "time between a response and the next request")
	valueBytes   = flag.Int("value-bytes", 100, "size of a value")
	fill         = flag.Bool("fill", true, "first create the keys, if the operation needs them")
	historyBytes = flag.Int("history-bytes", 0, "first overwrite the keys until an etcd server has this much history")
	warmUp       = flag.Duration("warm-up", time.Second, "duration of the load before the measurement")
	duration     = flag.Duration("duration", 3*time.Second, "duration of the measurement")
	pids         = flag.String("pids", "", "the servers' process IDs, separated by commas")
)

const (
	requestTimeout = 30 * time.Second
	// For everything but the warm-up and the measurement.
	setupTimeout = 5 * time.Minute
)

// A connection that sends one kind of operation.
type client interface {
	run(key int, value []byte) error
}

func main() {
	flag.Parse()
	time.AfterFunc(setupTimeout+*warmUp+*duration, func() { fail("%s does not respond", *server) })
	connect, createKeys := chooseSystem()
	if *fill {
		if err := createKeys(); err != nil {
			fail("cannot create the keys: %v", err)
		}
	}
	connections := make([]client, *clients)
	forEach(*clients, func(i int) {
		var err error
		if connections[i], err = connect(i); err != nil {
			fail("client %d cannot connect: %v", i, err)
		}
	})
	if err := json.NewEncoder(os.Stdout).Encode(measure(connections)); err != nil {
		fail("cannot print the report: %v", err)
	}
}

func chooseSystem() (connect func(number int) (client, error), createKeys func() error) {
	switch *system {
	case "etcd":
		return connectEtcd, createEtcdKeys
	case "peer":
		// Its puts create their keys.
		return connectSigning, func() error { return nil }
	}
	fail("unknown system %q; -help lists the systems", *system)
	return nil, nil
}

func measure(connections []client) report {
	var stopped atomic.Bool
	var window interval
	var before, after usage
	go func() {
		processes := measuredProcesses()
		time.Sleep(*warmUp)
		before, window.start = readUsage(processes), now()
		time.Sleep(*duration)
		after, window.end = readUsage(processes), now()
		stopped.Store(true)
	}()
	histories := make([]history, len(connections))
	forEach(len(connections), func(i int) { histories[i] = drive(connections[i], &stopped) })
	return summarise(histories, window, before, after)
}

// Sends requests until it is stopped.
func drive(connection client, stopped *atomic.Bool) (seen history) {
	random := rand.New(rand.NewSource(time.Now().UnixNano() + rand.Int63()))
	value := make([]byte, *valueBytes)
	random.Read(value)
	for !stopped.Load() {
		random.Read(value[:min(8, len(value))])
		start := now()
		if err := connection.run(random.Intn(*keys), value); err != nil {
			firstError.Do(func() { fmt.Fprintf(os.Stderr, "load: first error: %v\n", err) })
			seen.errors++
			time.Sleep(100 * time.Millisecond)
		} else {
			seen.operations = append(seen.operations, interval{start, now()})
			time.Sleep(*pause)
		}
	}
	return seen
}

var firstError sync.Once

// Runs the calls concurrently, and waits for all.
func forEach(count int, call func(i int)) {
	var running sync.WaitGroup
	running.Add(count)
	for i := 0; i < count; i++ {
		go func(i int) {
			defer running.Done()
			call(i)
		}(i)
	}
	running.Wait()
}

func fail(format string, values ...interface{}) {
	fmt.Fprintf(os.Stderr, "load: "+format+"\n", values...)
	os.Exit(1)
}
