package seriatim

// Idempotency keys: see "Claim" in formats/wire/TABLES.md.

import (
	"context"

	"seriatim.example/seriatim/internal/xxh3"
)

// The kinds of requests.
const (
	requestRun = iota
	requestFingerprinted
	requestSingleWrite
)

// A claim is an idempotency key, and what identifies the request that it came with.
type claim struct {
	key  string // empty if there is none
	kind byte
	hash uint64
}

// IdempotencyKey makes a [DB.Run] take effect once, although several processes may run it. If a transaction with this key has committed
// in the last 24 hours, Run writes nothing and returns an [AlreadyCommittedError]. A key has 1 to 255 bytes.
//
// A key that has committed with another request gives [ErrIdempotencyKeyReused]. A single write, such as [DB.Put], is identified by its
// arguments, and a Run by its [Fingerprint].
func IdempotencyKey(key string) TxOption {
	return func(o *txOptions) error {
		if err := checkPacked(key); err != nil {
			return err
		} else if key == "" || len(key) > idempotencyKeyBytesMax {
			return errorf(ErrInvalidArgument, "an idempotency key must have 1 to %d bytes", idempotencyKeyBytesMax)
		}
		o.claim.key = key
		return nil
	}
}

// Fingerprint identifies the request of a [DB.Run] with an [IdempotencyKey], for example by the request's body. Only its hash is sent.
func Fingerprint[T string | []byte](request T) TxOption {
	hash, err := xxh3.Sum(string(request)), checkPacked(request)
	return func(o *txOptions) error {
		o.claim.kind, o.claim.hash = requestFingerprinted, hash
		return err
	}
}

// identifyWrite takes a function that returns the encoding of a single write, and calls it only if there is a key.
func (c *claim) identifyWrite(method string, encode func() []byte) error {
	if c.kind == requestFingerprinted {
		return errorf(ErrInvalidArgument, "Fingerprint does not apply to %s, whose arguments identify the request: leave it out", method)
	} else if c.key != "" {
		c.kind, c.hash = requestSingleWrite, xxh3.Sum(string(encode()))
	}
	return nil
}

// SetResult stores up to 64 KiB with the transaction's [IdempotencyKey]. A later run with that key gets them in its
// [AlreadyCommittedError], and can so answer a repeated request as the first was answered. Like a write, it does no I/O.
func (tx *TableTx) SetResult(_ context.Context, result []byte) error {
	c := tx.run.claim
	if c == nil {
		return tx.refuse(errorf(ErrInvalidArgument, "SetResult needs an idempotency key: pass the option IdempotencyKey to Run"))
	} else if len(result) > resultBytesMax {
		const format = "the result has %d bytes; the limit is %d: put it into a table, and pass its key"
		return tx.refuse(errorf(ErrInvalidArgument, format, len(result), resultBytesMax))
	}
	return buffer(tx, writeClaim, "", c.key, appendText(appendU64([]byte{c.kind}, c.hash), result), 0)
}

// mayHideRepetition reports whether an attempt has failed without saying if its idempotency key has committed before. The function
// may have failed because of that earlier commit, so its caller must not conclude that nothing has happened.
func (tx *TableTx) mayHideRepetition(own bool, err error) bool {
	isFromRequest := own && (tx.advice.ended || IsRetryable(err))
	return tx.run.claim != nil && tx.id == 0 && !isFromRequest && tx.run.ctx.Err() == nil
}

// sendOnlyClaim is all that its transaction does.
func (tx *TableTx) sendOnlyClaim() error {
	defer tx.end()
	if err := tx.SetResult(tx.run.ctx, nil); err != nil {
		return err
	}
	return tx.writeNow(tx.run.ctx, actionWrite, nil, func(*decoder) {})
}
