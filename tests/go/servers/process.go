// Package servers starts real etcd servers and Quorate clusters for tests, and stops them when the test ends.
//
// The environment variable QUORATE names the binary of Quorate. ETCD names another etcd than the one in go.mod.
package servers

import (
	"bytes"
	"fmt"
	"io"
	"math/rand/v2"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"syscall"
	"testing"
	"time"
)

// Patience limits every wait for a condition. It is long, so that a slow machine fails no test.
const Patience = 2 * time.Minute

const shownLogLines = 12

// Await polls a condition, and fails the test if it does not hold within Patience.
func Await(t testing.TB, what string, holds func() bool) {
	t.Helper()
	deadline := time.Now().Add(Patience)
	for pause := 5 * time.Millisecond; !holds(); pause = min(2*pause, 50*time.Millisecond) {
		if time.Now().After(deadline) {
			t.Fatalf("waited %v in vain until %s", Patience, what)
		}
		time.Sleep(pause)
	}
}

// Check fails the test if there is an error.
func Check(t testing.TB, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// Each deployment gets one of the 16 million loopback addresses. So its ports can be constants, and no other test
// takes one while its server restarts.
func randomLoopbackHost() string {
	return fmt.Sprintf("127.%d.%d.%d", 1+rand.N(254), rand.N(256), 1+rand.N(254))
}

// A process can be started again after it was killed. All its runs share one log, which a failed test prints.
type process struct {
	t       testing.TB
	name    string
	log     *os.File
	command *exec.Cmd
	exited  chan struct{}
}

func newProcess(t testing.TB, directory, name string) *process {
	log, err := os.Create(filepath.Join(directory, name+".log"))
	Check(t, err)
	p := &process{t: t, name: name, log: log}
	t.Cleanup(func() {
		p.kill()
		log.Close()
		if t.Failed() {
			printEndOfLog(t, log.Name())
		}
	})
	return p
}

func (p *process) start(binary string, arguments ...string) {
	command, exited := exec.Command(binary, arguments...), make(chan struct{})
	command.Stdout, command.Stderr = p.log, p.log
	// A test that panics or times out runs no cleanup.
	command.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
	Check(p.t, command.Start())
	p.command, p.exited = command, exited
	go func() {
		command.Wait()
		close(exited)
	}()
}

func (p *process) hasExited() bool {
	select {
	case <-p.exited:
		return true
	default:
		return false
	}
}

// Also fails the test if the process has exited by itself: a client with several endpoints would hide that.
func (p *process) kill() {
	if p.command == nil {
		return
	}
	if p.hasExited() {
		p.t.Errorf("%s has exited by itself: %v", p.name, p.command.ProcessState)
	}
	p.command.Process.Kill()
	<-p.exited
	p.command = nil
}

func (p *process) awaitHTTP(url string) {
	p.t.Helper()
	Await(p.t, p.name+" is ready", func() bool {
		if p.hasExited() {
			p.t.Fatalf("%s has exited before it was ready", p.name)
		}
		_, ok := fetch(url)
		return ok
	})
}

func printEndOfLog(t testing.TB, file string) {
	text, _ := os.ReadFile(file)
	lines := bytes.Split(bytes.TrimSpace(text), []byte("\n"))
	t.Logf("end of %s:\n%s", filepath.Base(file), bytes.Join(lines[max(0, len(lines)-shownLogLines):], []byte("\n")))
}

var httpClient = http.Client{Timeout: 10 * time.Second, Transport: &http.Transport{DisableKeepAlives: true}}

func fetch(url string) (body string, ok bool) {
	response, err := httpClient.Get(url)
	if err != nil {
		return "", false
	}
	defer response.Body.Close()
	text, err := io.ReadAll(response.Body)
	return string(text), err == nil && response.StatusCode == http.StatusOK
}
