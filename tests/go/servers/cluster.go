package servers

import (
	"fmt"
	"maps"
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

// The ports of the processes that a test starts itself, by their node.
const (
	basePort      = 21000
	adminBasePort = 21500
)

// The defaults of a real cluster, where those of `quorate dev` differ.
var realDefaults = map[string]string{"checkpoint_interval": "128", "window": "512", "recovery_spacing": "10m"}

var commandTimeout = fmt.Sprint(Patience.Seconds(), "s")

// A Node is a replica or a gateway. The replicas come first, so the number of a replica is its ID until it is replaced.
type Node int

// Gateway returns the node of a gateway, counted from 0.
func Gateway(index int) Node { return Node(Replicas + index) }

func (n Node) isReplica() bool { return n < Replicas }

// The number of the client whose links a gateway uses. The idle gateway of `quorate dev` is client 0, too, but we
// cannot leave that one out: it is the victim of a censor.
func (n Node) client() int { return int(n - Replicas) }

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
	// The party that owns those clients, if any.
	Party string
	// Further arguments of each gateway. It is called when the addresses are known, and before any gateway starts.
	GatewayArguments func(*Cluster) []string
	// The behaviours of byzantine replicas; see `quorate byzantine-node --list`.
	Byzantine map[Node]string
	// Whether the test passes even if they never deviate.
	AllowsIdle bool
	// The delay of each connection to a replica, in each direction.
	Distance time.Duration
	// Parameters of the cluster, and settings of all replicas.
	Settings map[string]string
}

// A Cluster is a `quorate dev`, and gateways in processes of their own, which can have any flags and can fail. Only the
// goroutine of its test may call its methods.
type Cluster struct {
	t         testing.TB
	dev       *dev
	binary    string
	directory string
	host      string
	distance  time.Duration
	gateways  map[Node]gateway
	// What Options.GatewayArguments has returned.
	gatewayArguments []string
}

type gateway struct {
	*process
	config string
}

// StartCluster starts an empty cluster with default settings, and waits until its correct nodes serve. When the test
// ends, the cluster's verdict must pass.
func StartCluster(t testing.TB, options Options) *Cluster {
	c := &Cluster{
		t: t, binary: os.Getenv("QUORATE"), directory: t.TempDir(), host: randomLoopbackHost(),
		distance: options.Distance, gateways: map[Node]gateway{},
	}
	if c.binary == "" {
		t.Fatal("QUORATE is not set; set it to the absolute path of the binary, or use tests/go/run.sh")
	}
	c.dev = startDev(t, c.binary, options.devArguments(c.directory))
	t.Cleanup(func() { c.dev.requireVerdict(options.AllowsIdle) })
	c.HealNetwork()
	for replica := range Node(Replicas) {
		// A byzantine replica may never be ready, for example if it hides from its peers.
		if options.Byzantine[replica] == "" {
			c.AwaitReady(replica)
		}
	}
	if options.GatewayArguments != nil {
		c.gatewayArguments = options.GatewayArguments(c)
	}
	for index := range options.Gateways {
		node := Gateway(index)
		config := c.dev.Clients[node.client()]
		if options.Party != "" {
			config = c.addClient(node, options.Party)
		}
		c.gateways[node] = gateway{newProcess(t, c.directory, node.String()), config}
		c.Start(node)
	}
	return c
}

func (options Options) devArguments(directory string) []string {
	arguments := []string{"--dir", directory, "--clients", strconv.Itoa(options.Gateways)}
	settings := maps.Clone(realDefaults)
	maps.Copy(settings, options.Settings)
	for name, value := range settings {
		arguments = append(arguments, "--set", name+"="+value)
	}
	for replica, behaviour := range options.Byzantine {
		if behaviour != "" {
			arguments = append(arguments, "--byzantine", fmt.Sprintf("%d=%s", replica, behaviour))
		}
	}
	return arguments
}

// Address returns the host and port at which a gateway listens.
func (c *Cluster) Address(gateway Node) string { return c.address(basePort + int(gateway)) }

func (c *Cluster) address(port int) string { return fmt.Sprintf("%s:%d", c.host, port) }

// AdminAddress is where a node serves its metrics.
func (c *Cluster) AdminAddress(node Node) string {
	if node.isReplica() {
		return c.dev.Replicas[node].Admin
	}
	return c.address(adminBasePort + int(node))
}

// DevGateway returns the address of the gateway of `quorate dev`, which is client 0.
func (c *Cluster) DevGateway() string { return c.dev.Gateway }

// Host returns the IP address of all gateways.
func (c *Cluster) Host() string { return c.host }

// Config returns the configuration file of a gateway's client.
func (c *Cluster) Config(gateway Node) string { return c.gateways[gateway].config }

// Path returns the path of a file in the cluster's directory.
func (c *Cluster) Path(name string) string { return filepath.Join(c.directory, name) }

// Log returns all that a gateway has logged.
func (c *Cluster) Log(gateway Node) string { return c.read(c.gateways[gateway].log.Name()) }

// Pid returns the ID of a node's process.
func (c *Cluster) Pid(node Node) int {
	if node.isReplica() {
		return c.dev.report()[node].Pid
	}
	return c.gateways[node].command.Process.Pid
}

// Run runs a command in the cluster's directory, and returns its standard output.
func (c *Cluster) Run(arguments ...string) []byte {
	c.t.Helper()
	return c.RunWithInput("", arguments...)
}

// RunAsAdmin is like Run, for a command with which a party proposes a change. All others approve it.
func (c *Cluster) RunAsAdmin(party string, arguments ...string) []byte {
	c.t.Helper()
	arguments = append(arguments, c.dev.adminKeys(party)...)
	return c.Run(append(arguments, "--config", c.Config(Gateway(0)), "--timeout", commandTimeout)...)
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

func (c *Cluster) read(file string) string {
	text, err := os.ReadFile(file)
	Check(c.t, err)
	return string(text)
}

// AwaitReady waits until a replica serves.
func (c *Cluster) AwaitReady(replica Node) {
	c.t.Helper()
	Await(c.t, replica.String()+" is ready", func() bool {
		_, ok := c.Page(replica, "/readyz")
		return ok
	})
}

// Start starts a killed node with its data, and waits until it serves.
func (c *Cluster) Start(node Node) {
	if node.isReplica() {
		c.dev.inject(node, "heal", "")
		c.AwaitReady(node)
		return
	}
	arguments := []string{"gateway", "--config", c.Config(node), "--listen", c.Address(node), "--metrics", c.AdminAddress(node)}
	c.gateways[node].start(c.binary, append(arguments, c.gatewayArguments...)...)
	c.gateways[node].awaitHTTP("http://" + c.AdminAddress(node) + "/readyz")
}

// Corrupt restarts a replica with a byzantine behaviour. If that needs the role of the primary, and nothing else has a
// fault, the primaries before it are restarted, too.
func (c *Cluster) Corrupt(replica Node, behaviour string) {
	c.dev.inject(replica, "corrupt", behaviour)
}

// Wipe restarts a replica as a correct one with an empty disk, and waits until it votes with a new key.
func (c *Cluster) Wipe(replica Node) {
	c.dev.inject(replica, "wipe", "")
	Await(c.t, "the wiped replica votes", func() bool { return c.dev.report()[replica].Fault == "" })
}

// AddGatewayArguments changes the command line of the gateways that start from now on.
func (c *Cluster) AddGatewayArguments(arguments ...string) {
	c.gatewayArguments = append(c.gatewayArguments, arguments...)
}

// Kill sends SIGKILL, and waits until the process is gone.
func (c *Cluster) Kill(node Node) {
	if node.isReplica() {
		c.dev.inject(node, "kill", "")
	} else {
		c.gateways[node].kill()
	}
}

// Pause sends SIGSTOP to a correct node.
func (c *Cluster) Pause(node Node) {
	if node.isReplica() {
		c.dev.inject(node, "pause", "")
	} else {
		Check(c.t, syscall.Kill(c.Pid(node), syscall.SIGSTOP))
	}
}

// Resume sends SIGCONT.
func (c *Cluster) Resume(node Node) {
	if node.isReplica() {
		c.dev.inject(node, "heal", "")
	} else {
		Check(c.t, syscall.Kill(c.Pid(node), syscall.SIGCONT))
	}
}

// Page returns a page at a node's admin address, and whether its status is 200.
func (c *Cluster) Page(node Node, path string) (text string, ok bool) {
	return fetch("http://" + c.AdminAddress(node) + path)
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
	for gateway := range c.gateways {
		sum += int(c.Metric(gateway, "quorate_gateway_wrong_answers_total"))
	}
	return sum
}

// Deviations returns how many dropped, changed or added messages a byzantine replica has logged, in all its runs.
func (c *Cluster) Deviations(replica Node) int { return c.dev.report()[replica].Deviations }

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
