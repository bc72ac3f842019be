package servers

import (
	"encoding/json"
	"fmt"
	"io/fs"
	"net"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"
)

// Gives a party a client with all rights for a gateway, and returns its configuration file. It inherits the addresses
// of the client that adds it, and so its links in the network.
func (c *Cluster) addClient(gateway Node, party string) string {
	name := gateway.String()
	arguments := append([]string{"client", "add", name, "--dir", name, "--allow", "rw:"}, c.dev.adminKeys(party)...)
	c.Run(append(arguments, "--config", c.dev.Clients[gateway.client()], "--timeout", commandTimeout)...)
	return filepath.Join(c.directory, name, "config", name+".toml")
}

// StartGatewayOfParty starts a further gateway, with the first client of a replica's party.
func (c *Cluster) StartGatewayOfParty(replica Node) (address, party string, stop func()) {
	party = c.dev.Replicas[replica].Name
	address = c.Address(Gateway(len(c.gateways)))
	gateway := newProcess(c.t, c.directory, "gateway-of-"+party)
	gateway.start(c.binary, "gateway", "--config", c.dev.Parties[party].Config, "--listen", address)
	gateway.awaitHTTP("http://" + address + "/health")
	return address, party, gateway.kill
}

// Replace puts a replica with a new ID and an empty disk in the place of a killed one, and waits until it votes.
// `quorate dev` does not know the new replica, so no fault may follow.
func (c *Cluster) Replace(replica Node) {
	id := strconv.Itoa(Replicas)
	_, adminPort, err := net.SplitHostPort(c.AdminAddress(replica))
	Check(c.t, err)
	var request struct{ Fingerprint string }
	Check(c.t, json.Unmarshal(c.Run("member", "new", "--dir", "joined", "--cluster", "config/cluster.toml", "--id", id,
		"--address", c.address(basePort+int(replica)), "--admin-port", adminPort, "-o", "json"), &request))
	c.RunAsAdmin(c.dev.Replicas[replica].Name, "member", "replace", strconv.Itoa(int(replica)), "replica-"+id+".member",
		"--force", "--fingerprint", request.Fingerprint)
	newProcess(c.t, c.directory, "joined").start(c.binary, "node", "--config", c.Path("joined/config/replica.toml"))
	Await(c.t, "the new replica votes", func() bool { return c.Metric(replica, "quorate_is_voting") == 1 })
}

// FollowLedger saves the ledger in the background. The returned function completes it, verifies it offline, and returns
// the report.
func (c *Cluster) FollowLedger() (verify func() string) {
	follow := []string{"ledger", "follow", filepath.Join(c.directory, "ledger"), "--config", c.Config(Gateway(0))}
	follower := newProcess(c.t, c.directory, "follower")
	follower.start(c.binary, follow...)
	return func() string {
		follower.kill()
		c.Run(append(follow, "--once")...)
		return string(c.Run("ledger", "verify", "ledger", "--require-from", "1", "--config", c.Config(Gateway(0))))
	}
}

// MemoryBytes returns the resident memory of a node's process.
func (c *Cluster) MemoryBytes(node Node) int {
	pages, err := strconv.Atoi(strings.Fields(c.read(fmt.Sprintf("/proc/%d/statm", c.Pid(node))))[1])
	Check(c.t, err)
	return pages * os.Getpagesize()
}

// DiskBytes returns the space that the data directory of a founding replica takes.
func (c *Cluster) DiskBytes(replica Node) (sum int) {
	// A running replica deletes files at any time.
	filepath.WalkDir(c.dev.Replicas[replica].Data, func(path string, _ fs.DirEntry, _ error) error {
		var found syscall.Stat_t
		syscall.Stat(path, &found)
		sum += int(found.Blocks) * 512
		return nil
	})
	return sum
}
