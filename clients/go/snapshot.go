package seriatim

import (
	"context"
	"math/bits"
	"sort"
	"time"
)

// A Snapshot decides which versions a reader may see. It is immutable.
type Snapshot struct {
	view    *view
	expires time.Time // unless it is a transaction's
	tx      *Tx
}

// Snapshot returns a current snapshot, for reads outside a transaction. It expires after 60 s with the server's default settings.
func (c *Client) Snapshot(ctx context.Context) (*Snapshot, error) {
	call, start := c.newCall(ctx), time.Now()
	req, err := call.withSnapshot(&question{op: opSnapshot})
	if err != nil {
		return nil, err
	}
	return &Snapshot{view: req.view, expires: start.Add(req.conn.server.snapshotAge)}, nil
}

// IsVisible reports whether writes with this version are visible. It fails with [ErrSnapshotTooOld] once the snapshot has expired.
func (s *Snapshot) IsVisible(version uint64) (bool, error) {
	if s.tx != nil {
		if err := s.tx.checkSnapshot(); err != nil {
			return false, err
		}
	} else if !s.expires.IsZero() && time.Until(s.expires) < 0 {
		return false, errorf(ErrSnapshotTooOld, "take a new one")
	}
	return s.view.isVisible(version), nil
}

// IsInvalid reports whether the version is that of an invalid transaction, whose writes a store removes when it cleans.
func (s *Snapshot) IsInvalid(version uint64) bool { return s.view.isInvalid(version) }

// ReadPointer returns the highest version that can be visible.
func (s *Snapshot) ReadPointer() uint64 { return s.view.readPointer }

// CSN returns the number of the last commit that the snapshot includes.
func (s *Snapshot) CSN() uint64 { return s.view.csn }

// A view is the content of a snapshot.
type view struct {
	boot, number        uint64
	readPointer, csn    uint64
	inProgress, invalid pointerSet
	invalidVersion      uint64
	unaccounted         []interval // ascending
}

type interval struct{ start, end uint64 }

func (v *view) isVisible(version uint64) bool {
	return version <= v.readPointer && !v.inProgress.contains(version) && !v.isInvalid(version)
}

func (v *view) isInvalid(version uint64) bool {
	i := sort.Search(len(v.unaccounted), func(i int) bool { return version < v.unaccounted[i].end })
	return i < len(v.unaccounted) && v.unaccounted[i].start <= version || v.invalid.contains(version)
}

func (v *view) digest() (digest uint64) {
	add := func(part uint64) { digest = (bits.RotateLeft64(digest, 23) ^ part) * golden }
	add(v.readPointer)
	add(v.csn)
	add(v.inProgress.digest)
	add(v.invalid.digest)
	for _, i := range v.unaccounted {
		add(i.start)
		add(i.end)
	}
	return digest
}

// view reads the snapshot that ends the reply to a request with this base. It shares the invalid set of newest, if that is the same.
func (d *decoder) view(base, newest *view) (*view, error) {
	var v view
	tag := d.u8()
	switch tag {
	case 0, 1:
		number, distance := d.varint(), uint64(0)
		if tag == 1 {
			distance = d.varint()
		}
		if d.err != nil {
			return nil, d.err
		}
		if base == nil || base.number != number-distance {
			return nil, errMismatch
		}
		if tag == 0 {
			return base, d.end()
		}
		v = *base
		v.number = number
	case 2:
		v.boot, v.number = d.u64(), d.varint()
	default:
		d.fail("unknown kind of snapshot %d", tag)
	}
	changed := v // on the heap only from here on
	err := changed.apply(d, newest)
	return &changed, d.endWith(err)
}

func (v *view) apply(d *decoder, newest *view) error {
	const hasDigest, hasInvalid, hasIntervals = 1, 2, 4
	flags := d.u8()
	if flags > 7 || flags&(hasInvalid|hasIntervals) == hasIntervals {
		d.fail("a snapshot has the flags %d", flags)
	}
	v.readPointer += d.zigzag()
	v.csn += d.zigzag()
	near := v.readPointer >> 8
	v.inProgress = v.inProgress.changed(d, near)
	if flags&hasInvalid != 0 {
		v.invalidVersion += d.zigzag()
		if newest != nil && newest.boot == v.boot && newest.invalidVersion == v.invalidVersion {
			// Every request in flight gets the same change, which after a truncation is large.
			d.chunks(near, func(uint64, bitmap) {})
			v.invalid = newest.invalid
		} else {
			v.invalid = v.invalid.changed(d, near)
		}
	}
	if flags&hasIntervals != 0 {
		v.unaccounted = d.intervals()
	}
	if flags&hasDigest != 0 && d.u64() != v.digest() {
		return errMismatch
	}
	return nil
}

func (d *decoder) intervals() (all []interval) {
	var previous uint64
	for count := d.varint(); count > 0 && d.err == nil; count-- {
		start := previous + d.varint()
		end := start + d.varint()
		if start < previous || end <= start {
			d.fail("a snapshot has an impossible interval")
		}
		all, previous = append(all, interval{start, end}), end
	}
	return all
}
