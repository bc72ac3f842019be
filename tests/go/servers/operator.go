package servers

import (
	"encoding/json"
	"fmt"
	"io/fs"
	"net"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"syscall"
)

// An outsider is on no side of a partition.
const outsider = Node(-1)

// Replace puts a replica with a new ID and an empty disk in the place of a killed one, and waits until it votes.
func (c *Cluster) Replace(replica Node) {
	id := slices.Max(c.ids[:]) + 1
	directory, address := fmt.Sprintf("joined-%d", id), c.address(joinedBasePort+id)
	// Its address is agreed, so all nodes share this proxy.
	c.Network.addProxy(address, c.Address(replica), func(incoming net.Conn) link { return link{c.dialer(incoming), replica} })
	var request struct{ Fingerprint string }
	Check(c.t, json.Unmarshal(c.Run("member", "new", "--dir", directory, "--cluster", c.clusterFile(replica),
		"--id", strconv.Itoa(id), "--address", address, "-o", "json"), &request))
	c.RunAsAdmin("member", "replace", strconv.Itoa(c.ids[replica]), fmt.Sprintf("replica-%d.member", id), "--force",
		"--fingerprint", request.Fingerprint)
	c.ids[replica], c.configs[replica] = id, filepath.Join(c.directory, directory, "config", "replica.toml")
	c.editConfig(replica)
	c.Launch(replica, "")
	Await(c.t, "the new replica votes", func() bool { return c.Metric(replica, "quorate_is_voting") == 1 })
}

// Finds the node that has opened a connection, by the inode of its socket.
func (c *Cluster) dialer(incoming net.Conn) Node {
	sockets, _ := os.ReadFile("/proc/net/tcp")
	from, to := incoming.RemoteAddr().(*net.TCPAddr).Port, incoming.LocalAddr().(*net.TCPAddr).Port
	inode := regexp.MustCompile(fmt.Sprintf(`:%04X \w+:%04X 01(?: +\S+){5} +(\d+)`, from, to)).FindSubmatch(sockets)
	for node, process := range c.processes {
		descriptors, _ := filepath.Glob(fmt.Sprintf("/proc/%d/fd/*", process.pid.Load()))
		for _, descriptor := range descriptors {
			if target, _ := os.Readlink(descriptor); inode != nil && target == fmt.Sprintf("socket:[%s]", inode[1]) {
				return Node(node)
			}
		}
	}
	return outsider
}

// FollowLedger saves the ledger in the background. The returned function completes it, verifies it offline, and returns
// the report.
func (c *Cluster) FollowLedger() (verify func() string) {
	follow := []string{"ledger", "follow", filepath.Join(c.directory, "ledger"), "--config", c.configs[Gateway(0)]}
	follower := newProcess(c.t, c.directory, "follower")
	follower.start(c.binary, follow...)
	return func() string {
		follower.kill()
		c.Run(append(follow, "--once")...)
		return string(c.Run("ledger", "verify", "ledger", "--require-from", "1", "--config", c.configs[Gateway(0)]))
	}
}

// MemoryBytes returns the resident memory of a node's process.
func (c *Cluster) MemoryBytes(node Node) int {
	pages, err := strconv.Atoi(strings.Fields(c.read(fmt.Sprintf("/proc/%d/statm", c.processes[node].pid.Load())))[1])
	Check(c.t, err)
	return pages * os.Getpagesize()
}

// DiskBytes returns the space that the data directory of a founding replica takes.
func (c *Cluster) DiskBytes(replica Node) (sum int) {
	// A running replica deletes files at any time.
	filepath.WalkDir(filepath.Join(c.directory, "data", replica.String()), func(path string, _ fs.DirEntry, _ error) error {
		var found syscall.Stat_t
		syscall.Stat(path, &found)
		sum += int(found.Blocks) * 512
		return nil
	})
	return sum
}
