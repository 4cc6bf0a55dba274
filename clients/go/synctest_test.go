package seriatim

import (
	"testing"
	"testing/synctest"
)

// A timer or a channel that left its bubble would end the process.
func TestClientsInAndOutsideABubbleShareNothing(t *testing.T) {
	f := newFake(t)
	use := func(t *testing.T) {
		client := must(Connect(ctx, f.address))
		defer client.Close()
		check(t, client.Ping(ctx))
	}
	for range 20 {
		synctest.Test(t, use)
		use(t)
	}
}
