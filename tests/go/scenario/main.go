// The applications in the scenarios of `cargo xtask compare`, which runs this binary. Unlike in
// ../load, requests start at a fixed rate. Prints one JSON object. Linux only.
package main

import (
	"context"
	"crypto/rand"
	"encoding/json"
	"flag"
	"log"
	"net"
	"os"
	"runtime"
	"strings"
	"sync/atomic"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"golang.org/x/sys/unix"
	"google.golang.org/grpc"
)

var (
	applications = flag.String("applications", "", "NAMESPACE=HOST:PORT for each application, separated by commas: its network namespace, and its server")
	operation    = flag.String("operation", "write", "fill, write, big-put, list or watch; for several applications: busy or idle")
	rate         = flag.Int("rate", 10, "puts per second")
	inFlight     = flag.Int("in-flight", 2, "maximum puts in flight")
	keys         = flag.Int("keys", 20, "number of keys")
	valueBytes   = flag.Int("value-bytes", 100, "size of a value")
	duration     = flag.Duration("duration", 10*time.Second, "duration of the puts; for big-put, list and watch, the time limit")
)

// For everything but -duration.
const setupTimeout = 90 * time.Second

// Figures by name. If a time limit has cut a figure off, NAME_cut_off is 1.
type report map[string]float64

var failedRequests atomic.Int64

func main() {
	log.SetFlags(0)
	log.SetPrefix("scenario: ")
	flag.Parse()
	time.AfterFunc(setupTimeout+*duration, func() { log.Fatal("the servers do not respond") })
	var clients []*clientv3.Client
	for application := range strings.SplitSeq(*applications, ",") {
		namespace, server, _ := strings.Cut(application, "=")
		clients = append(clients, connect(namespace, server))
	}
	figures := run(clients)
	figures["errors"] = float64(failedRequests.Load())
	check(json.NewEncoder(os.Stdout).Encode(figures))
}

func run(clients []*clientv3.Client) report {
	switch *operation {
	case "fill":
		return fill(clients[0])
	case "write":
		return write(clients[0])
	case "big-put":
		return writeBeside(clients[0], bigPut)
	case "list":
		return writeBeside(clients[0], list)
	case "watch":
		return writeBeside(clients[0], watchHistory)
	case "busy":
		return busy(clients)
	case "idle":
		return idle(clients)
	}
	log.Fatalf("unknown operation %q; -help lists the operations", *operation)
	return nil
}

// Returns once the server has responded on the new connection.
func connect(namespace, server string) *clientv3.Client {
	dial := func(context.Context, string) (net.Conn, error) { return dialFrom(namespace, server) }
	client, err := clientv3.New(clientv3.Config{
		Endpoints:   []string{server},
		DialOptions: []grpc.DialOption{grpc.WithContextDialer(dial)},
	})
	check(err)
	_, err = client.Get(context.Background(), quietKey)
	check(err)
	return client
}

// A socket stays in the network namespace of the thread that created it.
func dialFrom(namespace, server string) (connection net.Conn, err error) {
	done := make(chan struct{})
	go func() {
		defer close(done)
		// Never unlocked, so that no other goroutine uses this thread.
		runtime.LockOSThread()
		file, openError := os.Open(namespace)
		check(openError)
		defer file.Close()
		check(unix.Setns(int(file.Fd()), unix.CLONE_NEWNET))
		connection, err = net.Dial("tcp4", server)
	}()
	<-done
	return connection, err
}

// No compression can shrink it.
func randomValue(size int) string {
	value := make([]byte, size)
	rand.Read(value)
	return string(value)
}

// Counts a failure, and prints the first one.
func succeeded(err error) bool {
	if err != nil && failedRequests.Add(1) == 1 {
		log.Print("first error: ", err)
	}
	return err == nil
}

func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}
