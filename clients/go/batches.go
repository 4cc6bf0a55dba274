package seriatim

import (
	"context"
	"math"
	"slices"
	"strings"
	"time"
)

const (
	partsMax       = 64
	leaseStoresMax = 1024
	leaseMax       = 30 * time.Second
)

// A Batch is an atomic batch that is not fully applied. Write its parts, then call [Client.BatchApplied].
type Batch struct {
	ID       uint64    // of its transaction
	Version  uint64    // to give the writes
	Parts    []Part    // the unapplied parts for the requested stores
	Deadline time.Time // stop writing then, and leave the rest to another applier
}

// A Part holds a batch's writes for one store.
type Part struct {
	Index  int // its place in the batch
	Store  string
	Writes []byte
}

// A PartSet names parts of a batch: bit i stands for the part with Index i.
type PartSet uint64

// AllParts names every part of a batch. [Client.BatchApplied] refuses it after a lease that lacked another store's unapplied part.
const AllParts PartSet = math.MaxUint64

// PartSet returns the set of b.Parts.
func (b Batch) PartSet() (set PartSet) {
	for _, part := range b.Parts {
		set |= 1 << uint(part.Index)
	}
	return set
}

// Record replaces [Tx.Commit] for a [Deferred] transaction whose writes are in no store yet. writes maps the names of 1 to 64
// stores to their writes, in an encoding of the caller's choice.
//
// After it has succeeded, the batch is durable and will be applied: by the caller, or by an applier that gets it from
// [Client.LeaseBatches]. None of its writes is visible until all are applied. It fails as Commit does, and with
// [ErrCommitRefused] after a checkpoint. After a failed Record, [Client.Run] does not commit in its place.
func (tx *Tx) Record(ctx context.Context, writes map[string][]byte) (Batch, error) {
	batch, err := tx.record(ctx, writes)
	tx.mu.Lock()
	defer tx.mu.Unlock()
	tx.ownExtras().recordErr = err
	return batch, err
}

func (tx *Tx) record(ctx context.Context, writes map[string][]byte) (Batch, error) {
	if _, err := tx.current(); err != nil { // before errors that would deny a commit
		return Batch{}, err
	}
	if len(writes) == 0 || len(writes) > partsMax {
		return Batch{}, errorf(ErrCommitRefused, "a batch must write to 1 to %d stores, not %d", partsMax, len(writes))
	}
	batch := Batch{ID: tx.pointer, Version: tx.pointer, Deadline: time.Now().Add(leaseMax)}
	for store, part := range writes {
		if err := checkStoreName(store); err != nil {
			return Batch{}, err
		}
		batch.Parts = append(batch.Parts, Part{Store: store, Writes: part})
	}
	slices.SortFunc(batch.Parts, func(a, b Part) int { return strings.Compare(a.Store, b.Store) })
	for i := range batch.Parts {
		batch.Parts[i].Index = i
	}
	if err := tx.commit(ctx, batch.Parts); err != nil {
		return Batch{}, err
	}
	return batch, nil
}

func appendParts(b []byte, parts []Part) []byte {
	b = append(b, 0, byte(len(parts))) // 0: it may have read, so the version is its first pointer.
	for _, part := range parts {
		b = append(appendVarint(appendText(b, part.Store), uint64(len(part.Writes))), part.Writes...)
	}
	return b
}

// LeaseBatches leases at most count batches that write to any of the stores and that no other applier holds. A lease lasts at
// most 30 s.
func (c *Client) LeaseBatches(ctx context.Context, stores []string, count int, lease time.Duration) ([]Batch, error) {
	if count < 0 || lease <= 0 || len(stores) > leaseStoresMax {
		return nil, errorf(ErrInvalidArgument, "leasing needs a count of 0 or more, a positive lease and at most %d stores", leaseStoresMax)
	}
	lease = min(lease, leaseMax)
	body := appendVarint(appendVarint(nil, min(uint64(count), math.MaxUint32)), milliseconds(lease))
	for _, store := range stores {
		if err := checkStoreName(store); err != nil {
			return nil, err
		}
		body = appendText(body, store)
	}
	deadline := time.Now().Add(lease)
	d, err := c.ask(ctx, opLeaseBatches, body)
	if err != nil {
		return nil, err
	}
	var batches []Batch
	for len(d.rest) > 0 {
		batch, lacksPart := d.batch(deadline)
		if batches = append(batches, batch); lacksPart {
			c.leasedInPart.add(batch.ID)
		}
	}
	if d.err != nil {
		return nil, d.err
	}
	return batches, nil
}

// batch also reports whether the batch has an unapplied part for a store that was not requested.
func (d *decoder) batch(deadline time.Time) (_ Batch, lacksPart bool) {
	batch := Batch{ID: d.u64(), Version: d.u64(), Deadline: deadline}
	d.varint() // time recorded
	d.varint() // failed attempts
	applied := d.u64()
	d.u8() // quarantined
	count := int(d.u8())
	if count > partsMax {
		d.fail("a batch has %d parts", count)
	}
	for i := range count {
		if store, size := d.text(), d.varint(); d.flag() {
			batch.Parts = append(batch.Parts, Part{Index: i, Store: store, Writes: d.take(size)})
		} else if applied>>i&1 == 0 {
			lacksPart = true
		}
	}
	return batch, lacksPart
}

// BatchApplied reports parts as durably written. The last part commits the batch. An empty set releases the lease.
func (c *Client) BatchApplied(ctx context.Context, id uint64, parts PartSet) (Status, error) {
	if parts == AllParts && c.leasedInPart.contains(id) {
		return Status{}, errorf(ErrInvalidArgument, "batch %d has parts for other stores, whose writes would be lost: pass Batch.PartSet()", id)
	}
	status, err := statusIn(c.ask(ctx, opBatchApplied, appendU64(appendU64(nil, id), uint64(parts))))
	c.session.sawCommit(status.CSN)
	return status, err
}

// BatchFailed reports a failure to apply a batch. It is offered again later, or quarantined if its writes are unreadable.
func (c *Client) BatchFailed(ctx context.Context, id uint64, unreadable bool) (Status, error) {
	return statusIn(c.ask(ctx, opBatchFailed, append(appendU64(nil, id), bit(unreadable, 1))))
}
