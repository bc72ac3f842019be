// Locks, elections and transactional memory of etcd's own client, against one server. Prints the same for
// each server.
package main

import (
	"context"
	"fmt"
	"log"
	"os"
	"strings"
	"sync"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/concurrency"
)

func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}

func main() {
	client, err := clientv3.New(clientv3.Config{Endpoints: []string{os.Args[1]}, DialTimeout: 10 * time.Second})
	check(err)
	within, cancel := context.WithTimeout(context.Background(), time.Minute)
	defer cancel()

	// From here on, it uses the endpoints in the list of members.
	check(client.Sync(within))

	// Four sessions add to a counter, which only the lock protects.
	_, err = client.Put(within, "go/counter", "0")
	check(err)
	var workers sync.WaitGroup
	for i := 0; i < 4; i++ {
		workers.Add(1)
		go func() {
			defer workers.Done()
			session, err := concurrency.NewSession(client)
			check(err)
			defer session.Close()
			lock := concurrency.NewMutex(session, "go/lock")
			for j := 0; j < 5; j++ {
				check(lock.Lock(within))
				read, err := client.Get(within, "go/counter")
				check(err)
				count := 0
				fmt.Sscan(string(read.Kvs[0].Value), &count)
				_, err = client.Put(within, "go/counter", fmt.Sprint(count+1))
				check(err)
				check(lock.Unlock(within))
			}
		}()
	}
	workers.Wait()
	read, err := client.Get(within, "go/counter")
	check(err)
	fmt.Println("counter", string(read.Kvs[0].Value))

	// The second candidate leads after the first has resigned.
	var elections [2]*concurrency.Election
	for i := range elections {
		session, err := concurrency.NewSession(client)
		check(err)
		defer session.Close()
		elections[i] = concurrency.NewElection(session, "go/election")
	}
	observed := elections[0].Observe(within)
	check(elections[0].Campaign(within, "first"))
	fmt.Println("leader", string((<-observed).Kvs[0].Value))
	won := make(chan error)
	go func() { won <- elections[1].Campaign(within, "second") }()
	time.Sleep(200 * time.Millisecond)
	check(elections[0].Resign(within))
	check(<-won)
	for leader := range observed {
		if value := string(leader.Kvs[0].Value); value != "first" {
			fmt.Println("leader", value)
			break
		}
	}

	// Transactions that are repeated after conflicts.
	for i := 0; i < 10; i++ {
		workers.Add(1)
		go func() {
			defer workers.Done()
			_, err := concurrency.NewSTM(client, func(memory concurrency.STM) error {
				memory.Put("go/list", memory.Get("go/list")+"x")
				return nil
			}, concurrency.WithAbortContext(within))
			check(err)
		}()
	}
	workers.Wait()
	read, err = client.Get(within, "go/list")
	check(err)
	fmt.Println("list", strings.Count(string(read.Kvs[0].Value), "x"))
}
