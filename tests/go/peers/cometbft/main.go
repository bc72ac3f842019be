// One of four validators that run ../store on CometBFT, for `cargo xtask compare`.
package main

import (
	"flag"
	"fmt"
	stdlog "log"
	"os"
	"path/filepath"
	"strings"
	"time"

	"github.com/cometbft/cometbft/config"
	"github.com/cometbft/cometbft/crypto/ed25519"
	"github.com/cometbft/cometbft/libs/log"
	"github.com/cometbft/cometbft/mempool"
	"github.com/cometbft/cometbft/node"
	"github.com/cometbft/cometbft/p2p"
	"github.com/cometbft/cometbft/privval"
	"github.com/cometbft/cometbft/proxy"
	"github.com/cometbft/cometbft/types"

	"quorate/tests/peers/store"
)

const validators = 4

var (
	id        = flag.Int("id", 0, "the number of this validator, from 0 to 3")
	directory = flag.String("dir", "", "an empty directory for its data")
	listen    = flag.String("listen", "", "host:port for the other validators")
	peers     = flag.String("peers", "", "host:port of all validators in order, separated by commas")
	clients   = flag.String("clients", "", "host:port for clients; it opens after the first block")

	// The best values of these depend on the load and on the machine.
	flushThrottle  = flag.Duration("flush-throttle", 0, "CometBFT's flush_throttle_timeout")
	gossipSleep    = flag.Duration("gossip-sleep", time.Millisecond, "its peer_gossip_sleep_duration")
	timeoutCommit  = flag.Duration("timeout-commit", 0, "its timeout_commit")
	timeoutPropose = flag.Duration("timeout-propose", time.Second, "its timeout_propose")
	gather         = flag.Duration("gather", 0, "how long to collect requests, in order to check their signatures together")

	hold = flag.Duration("hold", 0, "makes this validator hostile: it waits this long before each of its proposals")
)

func main() {
	flag.Parse()
	if err := run(); err != nil {
		stdlog.Fatal(err)
	}
}

func run() error {
	settings := tunedConfig()
	for _, name := range []string{"config", "data"} {
		if err := os.MkdirAll(filepath.Join(*directory, name), 0o700); err != nil {
			return err
		}
	}

	data := store.New()
	validator, err := node.NewNode(
		settings,
		privval.NewFilePV(keyOf("validator", *id), settings.PrivValidatorKeyFile(), settings.PrivValidatorStateFile()),
		&p2p.NodeKey{PrivKey: keyOf("node", *id)},
		// Unlike the default, this lets CheckTx run while a block is executed.
		proxy.NewConnSyncLocalClientCreator(&application{store: data}),
		genesis,
		config.DefaultDBProvider,
		node.DefaultMetricsProvider(settings.Instrumentation),
		log.NewFilter(log.NewTMLogger(os.Stderr), log.AllowError()),
	)
	if err != nil {
		return err
	}
	if err := validator.Start(); err != nil {
		return err
	}

	for validator.BlockStore().Height() == 0 {
		time.Sleep(10 * time.Millisecond)
	}
	// The mempool would check one signature at a time, so the store checks them first.
	return data.Serve(*clients, data.Gather(*gather, func(put store.Request) {
		// The mempool refuses a request that a block has brought first. That is no failure.
		_ = validator.Mempool().CheckTx(types.Tx(put), nil, mempool.TxInfo{})
	}))
}

// CometBFT's defaults suit a public network. These remove each wait and limit that a private one
// does not need.
func tunedConfig() *config.Config {
	settings := config.DefaultConfig().SetRoot(*directory)

	settings.TxIndex.Indexer = "null"
	settings.Storage.DiscardABCIResponses = true
	settings.RPC.ListenAddress = ""

	settings.Mempool.Recheck = false
	// Clients send each request to all validators.
	settings.Mempool.Broadcast = false

	settings.P2P.ListenAddress = "tcp://" + *listen
	settings.P2P.PersistentPeers = earlierPeers()
	settings.P2P.PexReactor = false
	settings.P2P.AddrBookStrict = false
	settings.P2P.AllowDuplicateIP = true
	settings.P2P.SendRate = 1 << 30
	settings.P2P.RecvRate = 1 << 30
	settings.P2P.MaxPacketMsgPayloadSize = 64 << 10
	settings.P2P.FlushThrottleTimeout = *flushThrottle

	settings.Consensus.CreateEmptyBlocks = false
	settings.Consensus.PeerGossipSleepDuration = *gossipSleep
	settings.Consensus.TimeoutPropose = *timeoutPropose
	settings.Consensus.TimeoutPrevote = 10 * time.Millisecond
	settings.Consensus.TimeoutPrecommit = 10 * time.Millisecond
	// Each failed round would add half a second to these three.
	settings.Consensus.TimeoutProposeDelta = 10 * time.Millisecond
	settings.Consensus.TimeoutPrevoteDelta = 10 * time.Millisecond
	settings.Consensus.TimeoutPrecommitDelta = 10 * time.Millisecond
	settings.Consensus.TimeoutCommit = *timeoutCommit
	settings.Consensus.SkipTimeoutCommit = *timeoutCommit == 0
	return settings
}

// Each validator dials only those before it, so that no two dial each other at the same time.
func earlierPeers() string {
	var entries []string
	for peer, address := range strings.Split(*peers, ",")[:*id] {
		name := p2p.PubKeyToID(keyOf("node", peer).PubKey())
		entries = append(entries, fmt.Sprintf("%s@%s", name, address))
	}
	return strings.Join(entries, ",")
}

// The keys follow from fixed text, so the validators need to share no files.
func keyOf(role string, validator int) ed25519.PrivKey {
	return ed25519.GenPrivKeyFromSecret(fmt.Appendf(nil, "%s %d", role, validator))
}

func genesis() (*types.GenesisDoc, error) {
	document := &types.GenesisDoc{ChainID: "bench", GenesisTime: time.Unix(1_700_000_000, 0).UTC()}
	for validator := range validators {
		key := keyOf("validator", validator).PubKey()
		document.Validators = append(document.Validators, types.GenesisValidator{PubKey: key, Power: 1})
	}
	return document, document.ValidateAndComplete()
}
