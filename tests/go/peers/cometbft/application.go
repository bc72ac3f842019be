package main

import (
	"context"
	"time"

	abci "github.com/cometbft/cometbft/abci/types"

	"quorate/tests/peers/store"
)

// The store, as CometBFT calls it. It reports no hash of its state, because CometBFT would then make
// an empty block after each lone write.
type application struct {
	abci.BaseApplication
	store *store.Store
}

func (a *application) CheckTx(_ context.Context, check *abci.RequestCheckTx) (*abci.ResponseCheckTx, error) {
	if admitted, _ := a.store.Admit(check.Tx); len(admitted) == 0 {
		return &abci.ResponseCheckTx{Code: 1}, nil
	}
	return &abci.ResponseCheckTx{}, nil
}

func (a *application) PrepareProposal(ctx context.Context, proposal *abci.RequestPrepareProposal) (*abci.ResponsePrepareProposal, error) {
	time.Sleep(*hold)
	return a.BaseApplication.PrepareProposal(ctx, proposal)
}

// CometBFT has synced the block before this call, and replays all blocks after a restart. So the
// store need not write anything, and may reply before the block's Commit.
func (a *application) FinalizeBlock(_ context.Context, block *abci.RequestFinalizeBlock) (*abci.ResponseFinalizeBlock, error) {
	var response abci.ResponseFinalizeBlock
	var puts []store.Request
	for _, put := range block.Txs {
		puts = append(puts, put)
		response.TxResults = append(response.TxResults, &abci.ExecTxResult{})
	}
	admitted, _ := a.store.Admit(puts...)
	for _, put := range admitted {
		a.store.Execute(put)
	}
	return &response, nil
}
