package servers

import (
	"fmt"
	"time"
)

// Cut separates two sets of nodes. A node that is in neither set still reaches both.
func (c *Cluster) Cut(left, right []Node) {
	c.dev.call("POST", "/network", object{"between": [][]any{sites(left), sites(right)}, "is_partitioned": true})
}

// SlowDown limits each connection to 10 Mbit/s, and delays it by another 10 ms.
func (c *Cluster) SlowDown() {
	delay := c.distance + 10*time.Millisecond
	c.dev.call("POST", "/network", object{"delay_ms": delay.Milliseconds(), "bytes_per_second": 10_000_000 / 8})
}

// HealNetwork restores all links. They keep Options.Distance.
func (c *Cluster) HealNetwork() {
	c.dev.call("POST", "/network", object{"is_partitioned": false, "delay_ms": c.distance.Milliseconds(), "bytes_per_second": 0})
}

func sites(nodes []Node) (names []any) {
	for _, node := range nodes {
		if node.isReplica() {
			names = append(names, node)
		} else {
			names = append(names, fmt.Sprint("client-", node.client()))
		}
	}
	return names
}
