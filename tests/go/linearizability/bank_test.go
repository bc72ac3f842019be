package linearizability

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"net/http"
	"strconv"
	"sync"
	"testing"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"quorate/tests/servers"
)

const bankMoney = 1_000_000_000

// A bank calls the example program of that name. Each call moves one unit to bolt, and returns bolt's new balance. So
// the balances show a call that was lost, repeated or executed out of order.
type bank struct {
	t     *testing.T
	mutex sync.Mutex
	sent  int
	// The outputs of all acknowledged calls, and the highest of them.
	balances map[int]bool
	highest  int
}

// Installs the module, and gives the money to acme, which must own the gateways' clients.
func openBank(t *testing.T, cluster *servers.Cluster, module string) *bank {
	cluster.RunAsAdmin("acme", "policy", "set", "bank/", "program", "--code", module)
	cluster.Run("call", "bank/", fmt.Sprint("issue acme ", bankMoney), "--config", cluster.Config(servers.Gateway(0)), "--timeout", "2m")
	return &bank{t: t, balances: map[int]bool{}}
}

// The call may time out.
func (b *bank) transfer(ctx context.Context, gateway string) {
	b.mutex.Lock()
	b.sent++
	before := b.highest
	b.mutex.Unlock()

	body, _ := json.Marshal(map[string][]byte{"prefix": []byte("bank/"), "input": []byte("transfer bolt 1")})
	request, _ := http.NewRequestWithContext(ctx, http.MethodPost, "http://"+gateway+"/quorate/v1/call", bytes.NewReader(body))
	response, err := bankClient.Do(request)
	if err != nil {
		return
	}
	defer response.Body.Close()
	var result struct {
		Output  []byte
		Message string
	}
	if json.NewDecoder(response.Body).Decode(&result) != nil || response.StatusCode == http.StatusServiceUnavailable {
		return
	}

	b.mutex.Lock()
	defer b.mutex.Unlock()
	balance, err := strconv.Atoi(string(result.Output))
	if err != nil {
		b.t.Errorf("a call has the status %d and the result %+v", response.StatusCode, result)
	} else if balance <= before || balance > b.sent || b.balances[balance] {
		b.t.Errorf("a call returns the balance %d, after a balance of %d and %d calls", balance, before, b.sent)
	}
	b.balances[balance] = true
	b.highest = max(b.highest, balance)
}

// Without a proxy from the environment.
var bankClient = http.Client{Transport: &http.Transport{IdleConnTimeout: time.Second}}

// Requires that no money was made or lost, and that bolt has that of all acknowledged calls.
func (b *bank) audit(kv pb.KVClient) {
	accounts := insist(b.t, kv.Range, &pb.RangeRequest{Key: []byte("bank/"), RangeEnd: []byte("bank0")})
	balances := map[string]int{}
	for _, account := range accounts.Kvs {
		balances[string(account.Key)], _ = strconv.Atoi(string(account.Value))
	}
	bolt := balances["bank/balance/bolt"]
	isComplete := 0 < b.highest && b.highest <= bolt && bolt <= b.sent
	if !isComplete || bolt+balances["bank/balance/acme"] != bankMoney {
		b.t.Errorf("the bank has %v after %d calls, of which one returned %d", balances, b.sent, b.highest)
	}
	b.t.Logf("%d calls of a program were acknowledged", len(b.balances))
}
