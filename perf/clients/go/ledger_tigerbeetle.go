package main

import (
	"context"
	"fmt"

	beetle "github.com/tigerbeetle/tigerbeetle-go"
)

func init() { ledgers["tigerbeetle"] = connectBeetleLedger }

const (
	// bank funds the other accounts, and so may be overdrawn.
	bank = 1<<32 - 1
	// firstPaymentID is above the IDs of the transfers that fund accounts. TigerBeetle is fastest with ascending IDs.
	firstPaymentID = 1 << 33
	// requestsPerCompaction is enough for the compaction of all earlier requests, which advances by one step with each request.
	requestsPerCompaction = 96
)

// beetleLedger shares one client, which puts the transfers of concurrent callers into one request.
type beetleLedger struct{ client beetle.Client }

func connectBeetleLedger(_ context.Context, address string) (ledger, error) {
	client, err := beetle.NewClient(beetle.ToUint128(1), []string{address})
	if err == nil {
		_, err = client.CreateAccounts([]beetle.Account{{ID: beetleAccount(bank), Ledger: 1, Code: 1}})
	}
	return beetleLedger{client}, err
}

// beetleAccount avoids the ID 0, which is not allowed.
func beetleAccount(account uint32) beetle.Uint128 { return beetle.ToUint128(uint64(account) + 1) }

func beetleTransfer(id uint64, p payment) beetle.Transfer {
	return beetle.Transfer{
		ID: beetle.ToUint128(id), DebitAccountID: beetleAccount(p.payer), CreditAccountID: beetleAccount(p.payee),
		Amount: beetle.ToUint128(uint64(p.amount)), Ledger: 1, Code: 1,
	}
}

func (l beetleLedger) open(_ context.Context, first, count uint32) error {
	accounts, funds := make([]beetle.Account, count), make([]beetle.Transfer, count)
	noOverdraft := beetle.AccountFlags{DebitsMustNotExceedCredits: true}.ToUint16()
	for i := range count {
		accounts[i] = beetle.Account{ID: beetleAccount(first + i), Ledger: 1, Code: 1, Flags: noOverdraft}
		funds[i] = beetleTransfer(uint64(first+i)+1, payment{payer: bank, payee: first + i, amount: openingBalance})
	}
	// The funding of an account fails if its creation has.
	if _, err := l.client.CreateAccounts(accounts); err != nil {
		return err
	}
	return l.create(funds)
}

func (l beetleLedger) pay(ctx context.Context, p payment) error { return l.payAll(ctx, []payment{p}) }

func (l beetleLedger) payAll(_ context.Context, all []payment) error {
	transfers := make([]beetle.Transfer, len(all))
	for i, p := range all {
		transfers[i] = beetleTransfer(firstPaymentID+p.id, p)
	}
	return l.create(transfers)
}

// create returns the first refusal.
func (l beetleLedger) create(transfers []beetle.Transfer) error {
	results, err := l.client.CreateTransfers(transfers)
	for _, result := range results {
		switch result.Status {
		case beetle.TransferCreated:
		case beetle.TransferExceedsCredits:
			return errOverdraft
		case beetle.TransferExists:
			return errUsedID
		default:
			return fmt.Errorf("TigerBeetle has refused a transfer: %v", result.Status)
		}
	}
	return err
}

func (l beetleLedger) balances(_ context.Context, first, count uint32) ([]int64, error) {
	ids := make([]beetle.Uint128, count)
	for i := range count {
		ids[i] = beetleAccount(first + i)
	}
	accounts, err := l.client.LookupAccounts(ids)
	balances := make([]int64, len(accounts))
	for i, account := range accounts {
		credits, _ := account.CreditsPosted.Uint64()
		debits, _ := account.DebitsPosted.Uint64()
		balances[i] = int64(credits - debits)
	}
	return balances, err
}

func (l beetleLedger) finish(ctx context.Context) error {
	for range requestsPerCompaction {
		if _, err := l.balances(ctx, hotAccount, 1); err != nil {
			return err
		}
	}
	return nil
}
