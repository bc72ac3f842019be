package servers

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"os"
	"os/exec"
	"testing"
)

// A running `quorate dev`, with the line that it has printed; see docs/reference/dev.md.
type dev struct {
	API, Token, Gateway string
	Clients             []string
	Replicas            []struct{ Name, Admin, Data, Log string }
	Parties             map[string]struct {
		Config   string
		AdminKey string `json:"admin_key"`
	}
	t        testing.TB
	isKilled [Replicas]bool
}

type object = map[string]any

type replicaReport struct {
	Fault           string
	Pid, Deviations int
}

// It stops when its standard input closes, even if the test panics or times out.
func startDev(t testing.TB, binary string, arguments []string) *dev {
	command := exec.Command(binary, append([]string{"dev", "--until-stdin-closes"}, arguments...)...)
	command.Stderr = os.Stderr
	input, err := command.StdinPipe()
	Check(t, err)
	output, err := command.StdoutPipe()
	Check(t, err)
	Check(t, command.Start())
	d := &dev{t: t}
	t.Cleanup(func() {
		if t.Failed() {
			for _, replica := range d.Replicas {
				printEndOfLog(t, replica.Log)
			}
		}
		Check(t, errors.Join(input.Close(), command.Wait()))
	})
	Check(t, json.NewDecoder(output).Decode(d))
	return d
}

// Returns the arguments with which one party proposes a change, and all others approve it.
func (d *dev) adminKeys(proposer string) []string {
	arguments := []string{"--admin-key", d.Parties[proposer].AdminKey}
	for name, party := range d.Parties {
		if name != proposer {
			arguments = append(arguments, "--admin-key", party.AdminKey)
		}
	}
	return arguments
}

// It has no timeout, because `quorate dev` limits its own waits.
var apiClient = http.Client{Transport: httpClient.Transport}

func (d *dev) call(method, path string, fields object) []byte {
	d.t.Helper()
	var body bytes.Buffer
	if fields != nil {
		Check(d.t, json.NewEncoder(&body).Encode(fields))
	}
	request, err := http.NewRequest(method, d.API+path, &body)
	Check(d.t, err)
	request.Header.Set("Authorization", "Bearer "+d.Token)
	response, err := apiClient.Do(request)
	Check(d.t, err)
	defer response.Body.Close()
	text, err := io.ReadAll(response.Body)
	if err != nil || response.StatusCode != http.StatusOK {
		d.t.Fatalf("%s %s %v: %s %v", method, path, fields, text, err)
	}
	return text
}

func (d *dev) report() []replicaReport {
	var faults struct{ Replicas []replicaReport }
	Check(d.t, json.Unmarshal(d.call("GET", "/faults", nil), &faults))
	return faults.Replicas
}

// Replaces the fault of a replica. Only the action "corrupt" has a behaviour.
func (d *dev) inject(replica Node, action, behaviour string) {
	d.requireNoExit()
	d.call("POST", "/faults", object{"replica": replica, "action": action, "behaviour": behaviour})
	d.isKilled[replica] = action == "kill"
}

// The verdict excuses a byzantine replica that exits, but then the rest of our test would meet no attack.
func (d *dev) requireNoExit() {
	for id, replica := range d.report() {
		if replica.Fault == "killed" && !d.isKilled[id] {
			d.t.Errorf("%v has exited by itself", Node(id))
		}
	}
}

func (d *dev) requireVerdict(allowsIdle bool) {
	d.requireNoExit()
	var verdict struct {
		HasPassed bool `json:"has_passed"`
	}
	text := d.call("GET", fmt.Sprint("/verdict?allow_idle=", allowsIdle), nil)
	Check(d.t, json.Unmarshal(text, &verdict))
	if !verdict.HasPassed {
		d.t.Errorf("the verdict is %s", text)
	}
}
