// Package example tests an application of etcd's client against `quorate dev`. Copy this file into your project.
//
// It runs `quorate` from PATH, or the binary that the variable QUORATE names.
package example

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"io"
	"net/http"
	"os"
	"os/exec"
	"strings"
	"testing"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
)

type cluster struct {
	Gateway, API, Token string
	t                   *testing.T
}

func check(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// Starts an empty cluster. It stops when its standard input closes, even if the test is killed.
func start(t *testing.T, options ...string) (cluster, *clientv3.Client) {
	command := exec.Command(cmp.Or(os.Getenv("QUORATE"), "quorate"), append([]string{"dev", "--until-stdin-closes"}, options...)...)
	command.Stderr = os.Stderr
	input, err := command.StdinPipe()
	check(t, err)
	output, err := command.StdoutPipe()
	check(t, err)
	check(t, command.Start())
	t.Cleanup(func() { check(t, errors.Join(input.Close(), command.Wait())) })
	c := cluster{t: t}
	check(t, json.NewDecoder(output).Decode(&c))
	t.Cleanup(c.requireVerdict)
	client, err := clientv3.New(clientv3.Config{Endpoints: []string{c.Gateway}})
	check(t, err)
	t.Cleanup(func() { client.Close() })
	return c, client
}

// Calls the fault API, and returns the response.
func (c cluster) call(method, path, body string) []byte {
	request, err := http.NewRequest(method, c.API+path, strings.NewReader(body))
	check(c.t, err)
	request.Header.Set("Authorization", "Bearer "+c.Token)
	response, err := http.DefaultClient.Do(request)
	check(c.t, err)
	defer response.Body.Close()
	text, err := io.ReadAll(response.Body)
	if err != nil || response.StatusCode != http.StatusOK {
		c.t.Fatalf("%s %s: %s %v", method, path, text, err)
	}
	return text
}

// Fails the test if replicas have diverged or crashed, or if a byzantine one has never attacked.
func (c cluster) requireVerdict() {
	var verdict struct {
		HasPassed bool `json:"has_passed"`
	}
	text := c.call("GET", "/verdict", "")
	check(c.t, json.Unmarshal(text, &verdict))
	if !verdict.HasPassed {
		c.t.Errorf("the verdict is %s", text)
	}
}

func TestLiarIsOutvotedAndNamed(t *testing.T) {
	t.Parallel()
	c, client := start(t, "--byzantine", "2=client-deceiver")
	ctx, cancel := context.WithTimeout(t.Context(), 2*time.Minute)
	defer cancel()
	var found struct{ Liars []struct{ Replica int } }
	for len(found.Liars) == 0 {
		_, err := client.Put(ctx, "balance", "100")
		check(t, err)
		got, err := client.Get(ctx, "balance")
		check(t, err)
		if value := string(got.Kvs[0].Value); value != "100" {
			t.Fatalf("the balance is %q", value)
		}
		check(t, json.Unmarshal(c.call("GET", "/liars", ""), &found))
	}
	if len(found.Liars) != 1 || found.Liars[0].Replica != 2 {
		t.Fatalf("the liars are %v", found.Liars)
	}
}

func TestWritesWaitWithoutQuorum(t *testing.T) {
	t.Parallel()
	c, client := start(t)
	put := func(timeout time.Duration) error {
		ctx, cancel := context.WithTimeout(t.Context(), timeout)
		defer cancel()
		_, err := client.Put(ctx, "balance", "100")
		return err
	}
	c.call("POST", "/faults", `{"replica": 0, "action": "kill"}`)
	check(t, put(time.Minute))
	c.call("POST", "/faults", `{"replica": 1, "action": "kill"}`)
	if err := put(time.Second); !errors.Is(err, context.DeadlineExceeded) {
		t.Fatalf("a write without a quorum returned %v", err)
	}
	c.call("DELETE", "/faults", "")
	check(t, put(time.Minute))
}
