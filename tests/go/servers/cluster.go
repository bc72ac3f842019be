package servers

import (
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"
)

// Replicas is the size of every cluster. It tolerates one faulty replica.
const Replicas = 4

const (
	basePort      = 21000
	adminBasePort = 21500
	proxyBasePort = 21200
	// For replicas that join, by their ID.
	joinedBasePort = 21300
)

// A Node is a replica or a gateway. The replicas come first, so the number of a replica is its ID until it is replaced.
type Node int

// Gateway returns the node of a gateway, counted from 0.
func Gateway(index int) Node { return Node(Replicas + index) }

func (n Node) isReplica() bool { return n < Replicas }

func (n Node) String() string {
	if n.isReplica() {
		return fmt.Sprintf("replica-%d", int(n))
	}
	return fmt.Sprintf("gateway-%d", int(n-Replicas))
}

// Options describe a new cluster.
type Options struct {
	// Each gateway has a client of its own, with all rights.
	Gateways int
	// Further arguments of each gateway. It is called when the addresses are known, and before any node starts.
	GatewayArguments func(*Cluster) []string
	// The behaviours of byzantine replicas; see `quorate byzantine-node --list`.
	Byzantine map[Node]string
	// Whether all connections to replicas pass through Cluster.Network.
	Partitionable bool
	// The delay of each of those connections, in each direction.
	Distance time.Duration
	// Parameters of the cluster, as NAME=VALUE, and lines for the tables [settings] and [storage] of each replica.
	Parameters []string
	Settings   string
	Storage    string
}

// A Cluster is a set of real processes. Only the goroutine of its test may call its methods.
type Cluster struct {
	Network   *Network
	t         testing.TB
	binary    string
	directory string
	host      string
	processes []*process
	settings  string
	storage   string
	// What Options.GatewayArguments has returned.
	gatewayArguments []string
	// The configuration file of each node, and the ID of each replica.
	configs []string
	ids     [Replicas]int
}

// StartCluster starts an empty cluster with default settings, and waits until its correct nodes serve.
func StartCluster(t testing.TB, options Options) *Cluster {
	c := &Cluster{t: t, binary: os.Getenv("QUORATE"), directory: t.TempDir(), host: randomLoopbackHost(), settings: options.Settings, storage: options.Storage}
	if c.binary == "" {
		t.Fatal("QUORATE is not set; set it to the absolute path of the binary, or use tests/go/run.sh")
	}
	arguments := []string{"init", "--dir", ".", "--clients", strconv.Itoa(options.Gateways), "--host", c.host, "--base-port", strconv.Itoa(basePort)}
	for _, parameter := range options.Parameters {
		arguments = append(arguments, "--set", parameter)
	}
	c.Run(arguments...)
	if options.GatewayArguments != nil {
		c.gatewayArguments = options.GatewayArguments(c)
	}
	if options.Partitionable {
		c.Network = newNetwork(t, options.Distance)
	}
	nodes := Gateway(options.Gateways)
	for node := range nodes {
		name := strings.Replace(node.String(), "gateway", "client", 1)
		c.configs = append(c.configs, filepath.Join(c.directory, "config", name+".toml"))
		c.configure(node)
		c.processes = append(c.processes, newProcess(t, c.directory, node.String()))
	}
	for replica := range Node(Replicas) {
		c.ids[replica] = int(replica)
		c.Launch(replica, options.Byzantine[replica])
	}
	for node := range nodes {
		if !node.isReplica() {
			c.Launch(node, "")
		}
		// A byzantine replica may never be ready, for example if it hides from its peers.
		if options.Byzantine[node] == "" {
			c.awaitReady(node)
		}
	}
	return c
}

// Address returns the host and port at which a node listens.
func (c *Cluster) Address(node Node) string { return c.address(basePort + int(node)) }

func (c *Cluster) address(port int) string { return fmt.Sprintf("%s:%d", c.host, port) }

func (c *Cluster) adminAddress(node Node) string { return c.address(adminBasePort + int(node)) }

// Host returns the IP address of all nodes.
func (c *Cluster) Host() string { return c.host }

// Path returns the path of a file in the cluster's directory.
func (c *Cluster) Path(name string) string { return filepath.Join(c.directory, name) }

// Log returns all that a node has logged.
func (c *Cluster) Log(node Node) string { return c.read(c.processes[node].log.Name()) }

// Pid returns the ID of a node's process.
func (c *Cluster) Pid(node Node) int { return int(c.processes[node].pid.Load()) }

// Run runs a command in the cluster's directory, and returns its standard output.
func (c *Cluster) Run(arguments ...string) []byte {
	c.t.Helper()
	return c.RunWithInput("", arguments...)
}

// RunAsAdmin is like Run, for a command that proposes a change. The first administrator's approval is enough.
func (c *Cluster) RunAsAdmin(arguments ...string) []byte {
	c.t.Helper()
	return c.Run(append(arguments, "--admin-key", "keys/admin-0.key", "--config", c.configs[Gateway(0)])...)
}

// RunWithInput is like Run, with this standard input.
func (c *Cluster) RunWithInput(input string, arguments ...string) []byte {
	c.t.Helper()
	var errors strings.Builder
	command := exec.Command(c.binary, arguments...)
	command.Dir, command.Stderr = c.directory, &errors
	command.Stdin = strings.NewReader(input)
	output, err := command.Output()
	if err != nil {
		c.t.Fatalf("quorate %v: %v\n%s%s", arguments, err, output, errors.String())
	}
	return output
}

func (c *Cluster) clusterFile(node Node) string {
	return filepath.Join(c.directory, "config", "cluster-of-"+node.String()+".toml")
}

// Gives a node its own copy of the cluster file. The addresses in it are no part of the cluster's ID, so they can
// name the proxies of this node.
func (c *Cluster) configure(node Node) {
	cluster := c.read(filepath.Join(c.directory, "config", "cluster.toml"))
	for replica := range Node(Replicas) {
		if c.Network != nil && replica != node {
			proxy := c.address(proxyBasePort + Replicas*int(node) + int(replica))
			c.Network.addProxy(proxy, c.Address(replica), func(net.Conn) link { return link{node, replica} })
			cluster = strings.Replace(cluster, strconv.Quote(c.Address(replica)), strconv.Quote(proxy), 1)
		}
	}
	Check(c.t, os.WriteFile(c.clusterFile(node), []byte(cluster), 0o600))
	c.editConfig(node)
}

func (c *Cluster) editConfig(node Node) {
	config := replaceSetting(c.read(c.configs[node]), "cluster", c.clusterFile(node))
	config = replaceSetting(config, "admin", c.adminAddress(node))
	config = replaceSetting(config, "listen", c.Address(node))
	// A client's file has other settings, and no storage.
	if strings.Contains(config, "[storage]\n") {
		config = strings.Replace(config, "[settings]\n", "[settings]\n"+c.settings+"\n", 1)
		config = strings.Replace(config, "[storage]\n", "[storage]\n"+c.storage+"\n", 1)
	}
	Check(c.t, os.WriteFile(c.configs[node], []byte(config), 0o600))
}

func (c *Cluster) read(file string) string {
	text, err := os.ReadFile(file)
	Check(c.t, err)
	return string(text)
}

func replaceSetting(config, name, value string) string {
	return regexp.MustCompile(`(?m)^(# )?`+name+` = .*$`).ReplaceAllLiteralString(config, name+" = "+strconv.Quote(value))
}

// Launch is like StartByzantine, but does not wait.
func (c *Cluster) Launch(node Node, behaviour string) {
	arguments := []string{"node"}
	if !node.isReplica() {
		arguments = []string{"gateway", "--listen", c.Address(node), "--metrics", c.adminAddress(node)}
		arguments = append(arguments, c.gatewayArguments...)
	} else if behaviour != "" {
		arguments = []string{"byzantine-node", "--behaviour", behaviour}
	}
	c.processes[node].start(c.binary, append(arguments, "--config", c.configs[node])...)
}

func (c *Cluster) awaitReady(node Node) {
	c.t.Helper()
	c.processes[node].awaitHTTP("http://" + c.adminAddress(node) + "/readyz")
}

// Start starts a killed node with its data, and waits until it serves.
func (c *Cluster) Start(node Node) { c.StartByzantine(node, "") }

// StartByzantine is like Start, but the replica has this behaviour.
func (c *Cluster) StartByzantine(replica Node, behaviour string) {
	c.Launch(replica, behaviour)
	c.awaitReady(replica)
}

// AddGatewayArguments changes the command line of the gateways that start from now on.
func (c *Cluster) AddGatewayArguments(arguments ...string) {
	c.gatewayArguments = append(c.gatewayArguments, arguments...)
}

// Kill sends SIGKILL, and waits until the process is gone.
func (c *Cluster) Kill(node Node) { c.processes[node].kill() }

// Pause sends SIGSTOP.
func (c *Cluster) Pause(node Node) {
	Check(c.t, c.processes[node].command.Process.Signal(syscall.SIGSTOP))
}

// Resume sends SIGCONT.
func (c *Cluster) Resume(node Node) {
	Check(c.t, c.processes[node].command.Process.Signal(syscall.SIGCONT))
}

// Page returns a page at a node's admin address, and whether its status is 200.
func (c *Cluster) Page(node Node, path string) (text string, ok bool) {
	return fetch("http://" + c.adminAddress(node) + path)
}

// Metric returns the sum of a node's samples that have all these labels, e.g. `cause="no_token"`. It is 0 if the node
// does not respond.
func (c *Cluster) Metric(node Node, name string, labels ...string) (sum float64) {
	text, _ := c.Page(node, "/metrics")
	for _, sample := range regexp.MustCompile(`(?m)^`+name+`(\{.*\})? (\S+)$`).FindAllStringSubmatch(text, -1) {
		isMissing := func(label string) bool { return !strings.Contains(sample[1], label) }
		if slices.ContainsFunc(labels, isMissing) {
			continue
		}
		value, err := strconv.ParseFloat(sample[2], 64)
		Check(c.t, err)
		sum += value
	}
	return sum
}

// WrongAnswers returns how many lies the gateways have noticed since they started.
func (c *Cluster) WrongAnswers() (sum int) {
	for gateway := Gateway(0); int(gateway) < len(c.processes); gateway++ {
		sum += int(c.Metric(gateway, "quorate_gateway_wrong_answers_total"))
	}
	return sum
}

// Deviations returns how many dropped, changed or added messages a byzantine replica has logged, in all its runs.
func (c *Cluster) Deviations(replica Node) int {
	return strings.Count(c.Log(replica), "deviated from the protocol")
}

// Primary waits until a replica reports that it is the primary of the highest view, and returns it.
func (c *Cluster) Primary() (primary Node) {
	Await(c.t, "the cluster has a primary", func() (isFound bool) {
		highest := -1.0
		for replica := range Node(Replicas) {
			view := c.Metric(replica, "quorate_view")
			if view > highest {
				highest, isFound = view, false
			}
			if view == highest && c.Metric(replica, "quorate_is_primary") == 1 {
				primary, isFound = replica, true
			}
		}
		return isFound
	})
	return primary
}
