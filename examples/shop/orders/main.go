// Orders restocks the shop, and then lets many customers order at once.
package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"log"
	"math/rand/v2"
	"os"

	"seriatim.example/seriatim"
)

var errSoldOut = errors.New("sold out")

// order sells one piece.
func order(ctx context.Context, db *seriatim.DB, item string) error {
	id := fmt.Sprintf("%016x", rand.Uint64())
	return db.Run(ctx, func(tx *seriatim.TableTx) error {
		left, err := tx.Counter(ctx, "stock", item)
		if err != nil {
			return err
		}
		if left <= 0 {
			return errSoldOut
		}
		return errors.Join(
			tx.Add("stock", item, -1),
			tx.Add("sold", item, 1),
			tx.PutString("orders", id, item),
			tx.Enqueue("confirmations", []byte(id)))
	}, seriatim.Label("order"))
}

func main() {
	item := flag.String("item", "lamp", "the item")
	restock := flag.Int64("restock", 0, "pieces to add first")
	orders := flag.Int("orders", 1, "concurrent orders")
	flag.Parse()
	ctx, address := context.Background(), os.Getenv("TABLES")
	if address == "" {
		address = "127.0.0.1:7650"
	}
	db, err := seriatim.OpenTables(ctx, address)
	if err != nil {
		log.Fatal(err)
	}
	defer db.Close()
	if err := db.Add(ctx, "stock", *item, *restock); err != nil {
		log.Fatal(err)
	}

	results, taken := make(chan error), 0
	for range *orders {
		go func() { results <- order(ctx, db, *item) }()
	}
	for range *orders {
		if err := <-results; err == nil {
			taken++
		} else if !errors.Is(err, errSoldOut) {
			log.Fatal(err)
		}
	}
	fmt.Printf("%d orders taken, %d refused\n", taken, *orders-taken)
}
