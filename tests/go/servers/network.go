package servers

import (
	"net"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"
)

// The connections that one node opens to a replica.
type link struct{ from, to Node }

// A Network has a TCP proxy for each link. A cut link stalls, as TCP does in a real partition: nobody sees an error,
// and the bytes arrive late when the link heals.
type Network struct {
	t        testing.TB
	mutex    sync.Mutex
	healed   *sync.Cond
	isCut    map[link]bool
	stalled  int
	isSlow   atomic.Bool
	distance time.Duration
}

func newNetwork(t testing.TB, distance time.Duration) *Network {
	n := &Network{t: t, isCut: map[link]bool{}, distance: distance}
	n.healed = sync.NewCond(&n.mutex)
	t.Cleanup(n.Heal)
	return n
}

// Cut separates two sets of nodes. A node that is in neither set still reaches both.
func (n *Network) Cut(left, right []Node) {
	n.mutex.Lock()
	defer n.mutex.Unlock()
	for _, a := range left {
		for _, b := range right {
			n.isCut[link{a, b}], n.isCut[link{b, a}] = true, true
		}
	}
}

// SlowDown limits each connection to 10 Mbit/s, and delays each of its writes by 10 ms.
func (n *Network) SlowDown() { n.isSlow.Store(true) }

// Heal restores all links.
func (n *Network) Heal() {
	n.isSlow.Store(false)
	n.mutex.Lock()
	defer n.mutex.Unlock()
	clear(n.isCut)
	n.healed.Broadcast()
}

// IsStalling reports whether any bytes wait for a cut link.
func (n *Network) IsStalling() bool {
	n.mutex.Lock()
	defer n.mutex.Unlock()
	return n.stalled > 0
}

func (n *Network) awaitLink(l link) {
	n.mutex.Lock()
	defer n.mutex.Unlock()
	for n.isCut[l] {
		n.stalled++
		n.healed.Wait()
		n.stalled--
	}
}

func (n *Network) addProxy(address, target string, linkOf func(net.Conn) link) {
	listener, err := net.Listen("tcp", address)
	Check(n.t, err)
	n.t.Cleanup(func() { listener.Close() })
	go func() {
		for {
			incoming, err := listener.Accept()
			if err != nil {
				return
			}
			go n.connect(linkOf(incoming), incoming, target)
		}
	}()
}

func (n *Network) connect(l link, incoming net.Conn, target string) {
	n.awaitLink(l)
	outgoing, err := net.Dial("tcp", target)
	if err != nil {
		incoming.Close()
		return
	}
	go n.forward(l, incoming, outgoing)
	n.forward(l, outgoing, incoming)
}

// Bytes on their way, and when they arrive.
type packet struct {
	bytes []byte
	due   time.Time
}

func (n *Network) forward(l link, from, to net.Conn) {
	// Packets travel together, so that distance does not limit the throughput. Without a distance, none waits.
	packets := make(chan packet, 4*n.distance.Milliseconds())
	defer close(packets)
	go n.deliver(l, packets, to)

	buffer := make([]byte, 32<<10)
	for {
		count, err := from.Read(buffer)
		if n.isSlow.Load() {
			time.Sleep(10*time.Millisecond + time.Duration(count)*800*time.Nanosecond)
		}
		packets <- packet{slices.Clone(buffer[:count]), time.Now().Add(n.distance)}
		if err != nil {
			return
		}
	}
}

func (n *Network) deliver(l link, packets <-chan packet, to net.Conn) {
	defer to.Close()
	for next := range packets {
		time.Sleep(time.Until(next.due))
		n.awaitLink(l)
		if _, err := to.Write(next.bytes); err != nil {
			// This ends the other direction, which then closes the sender's connection.
			to.Close()
		}
	}
}
