package seriatim_test

import (
	"context"
	"errors"
	"fmt"
	"log"
	"os"

	"seriatim.example/seriatim"
)

var (
	ctx    = context.Background()
	client *seriatim.Client
)

func Example() {
	client, err := seriatim.Connect(ctx, "127.0.0.1:7600", seriatim.WithLabel("bank"))
	if err != nil {
		log.Fatal(err)
	}
	defer client.Close()

	balances := map[uint64]int{} // your store: it keeps every version of a key
	if _, err := client.RegisterStore(ctx, "balances"); err != nil {
		log.Fatal(err)
	}
	err = client.Run(ctx, func(tx *seriatim.Tx) error {
		var newest uint64
		for version := range balances {
			if visible, err := tx.Sees(version); err != nil {
				return err
			} else if visible {
				newest = max(newest, version)
			}
		}
		version := tx.WritePointer()
		balances[version] = balances[newest] + 10
		undo := func(context.Context) error { delete(balances, version); return nil }
		return errors.Join(tx.OnRollback(undo), tx.Write("alice"))
	})
	fmt.Println(seriatim.OutcomeOf(err))
}

func ExampleConnect_cluster() {
	client, err := seriatim.Connect(ctx, "a.example:7600,b.example:7600,c.example:7600",
		seriatim.WithToken(os.Getenv("SERIATIM_TOKEN")), seriatim.WithCAFile("ca.pem"))
	if err != nil {
		log.Fatal(err)
	}
	defer client.Close()
}

func ExampleClient_Begin() {
	checkout := func() error {
		tx, err := client.Begin(ctx, seriatim.Label("checkout"))
		if err != nil {
			return err
		}
		defer tx.Rollback(ctx)
		if err := tx.Write("order"); err != nil {
			return err
		}
		return tx.Commit(ctx)
	}
	if conflict, ok := errors.AsType[*seriatim.ConflictError](checkout()); ok {
		fmt.Printf("%s changed %s first\n", conflict.Label, conflict.Key)
	}
}

func ExampleChain() {
	chain, err := client.NewChain(seriatim.Label("import"))
	if err != nil {
		log.Fatal(err)
	}
	defer chain.Close(ctx)
	for order := 0; order < 100 && err == nil; order++ {
		err = chain.Run(ctx, func(tx *seriatim.Tx) error { return tx.Write(fmt.Sprint("orders/", order)) })
	}
	fmt.Println(err)
}

func ExampleClient_Settle() {
	err := client.Run(ctx, func(tx *seriatim.Tx) error { return tx.Write("order") })
	if unknown, ok := errors.AsType[*seriatim.UnknownOutcomeError](err); ok {
		status, err := client.Settle(ctx, unknown.ID)
		if err != nil {
			log.Fatal(err)
		}
		fmt.Println(status.Outcome())
	}
}
