package seriatim

import (
	"fmt"
	"time"
)

const (
	protocolVersion   = 1
	featureTables     = 64
	sequencerFeatures = 0b1101_1011_1111 // those that a sequencer must have
)

// A SequencerID identifies a data directory, or a cluster, for its whole life.
type SequencerID [16]byte

func (id SequencerID) String() string { return fmt.Sprintf("%x", id[:]) }

// The wishes at the end of a hello.
const (
	wishTokenNames     = 2 // asks a table server to tell a follower the token of each commit
	wishLastingSession = 4 // asks a sequencer to keep the session through a restart or a failover; see conn.heartbeat
)

// lastingSilenceMax is the time within which the client of a lasting session has to give up a silent server.
const lastingSilenceMax = 6 * time.Second

func helloBody(session uint64, expected *SequencerID, label, token string) []byte {
	b := le.AppendUint16(le.AppendUint16([]byte("SRTM"), protocolVersion), protocolVersion)
	b = append(appendU64(b, session), bit(expected != nil, 1))
	if expected != nil {
		b = append(b, expected[:]...)
	}
	return appendText(appendText(b, label), token)
}

// A welcome is the reply to a hello.
type welcome struct {
	sequencer    SequencerID
	boot         uint64
	bodyBytesMax uint32
	beginsMax    uint32
	snapshotAge  time.Duration
	features     uint64
}

func decodeWelcome(body []byte) (w welcome, err error) {
	d := decoder{rest: body}
	if version := d.u16(); version != protocolVersion {
		d.fail("the server chose version %d", version)
	}
	copy(w.sequencer[:], d.take(16))
	w.boot = d.u64()
	d.u64() // server time
	w.bodyBytesMax = d.u32()
	d.u32() // change set limit
	w.beginsMax = d.u32()
	w.snapshotAge = time.Duration(d.u32()) * time.Millisecond
	d.u32() // grace period
	if len(d.rest) >= 8 {
		w.features = d.u64()
	}
	return w, d.err
}

func decodeServerError(body []byte) (*ServerError, error) {
	d := decoder{rest: body}
	refusal := &ServerError{Code: int(d.u16()), closes: d.u8()&1 != 0, Asked: d.varint(), Limit: d.varint(), Message: d.text()}
	return refusal, d.err
}

func appendBegin(b []byte, o *beginOptions, count int, base *view) []byte {
	b = append(b, bit(o.long, 1)|bit(o.deferred, 2)|bit(o.detached, 4)|bit(o.hasLifetime, 8)|bit(base != nil, 16)|bit(o.hasLabel, 32))
	b = appendVarint(b, uint64(count))
	if o.hasLifetime {
		b = appendVarint(b, milliseconds(o.lifetime))
	}
	b = appendBase(b, base)
	if o.hasLabel {
		b = appendText(b, o.label)
	}
	return b
}

func appendBase(b []byte, base *view) []byte {
	if base == nil {
		return b
	}
	return appendVarint(appendU64(b, base.boot), base.number)
}

func (d *decoder) status() Status {
	status := Status{State: State(d.u8())}
	switch {
	case status.State == StateCommitted:
		status.CSN = d.varint()
	case status.State == StateInvalid:
		if status.Cause = Cause(d.u8()); status.Cause < CauseRequested || status.Cause > CauseUnaccounted {
			d.fail("unknown cause %d", status.Cause)
		}
	case status.State > StateRecorded:
		d.fail("unknown status %d", status.State)
	}
	return status
}

func (d *decoder) overload() error {
	resource := nameOf(d.u8(), "0", "pointer window", "open transactions", "event ring", "invalid transactions",
		"disk space for the log", "fences", "images", "pending batches")
	return &setback{fmt.Errorf("the server is overloaded: %s", resource)}
}

// pointers reads the start of the reply to a begin or to timestamps, and returns the first of count pointers.
func (d *decoder) pointers(count uint64) (uint64, error) {
	var refusal error
	switch tag := d.u8(); tag {
	case 0:
		first, given := d.u64(), d.varint()
		if given != count || first+count < first {
			d.fail("it has %d pointers from %d on, and %d were requested", given, first, count)
		}
		return first, d.err
	case 1:
		refusal = errorf(ErrBeginRefused, "only a long transaction may have a lifetime of 0")
	case 2:
		refusal = errorf(ErrBeginRefused, "the lifetime of %d ms exceeds the limit of %d ms", d.varint(), d.varint())
	case 3:
		refusal = errorf(ErrBeginRefused, "requested %d at once; the range is 1 to %d", d.varint(), d.varint())
	case 4:
		refusal = d.overload()
	default:
		d.fail("unknown refusal %d", tag)
	}
	return 0, d.endWith(refusal)
}

// outcome reads the outcome of a commit, record or checkpoint. After nil, the payload of success follows.
func (d *decoder) outcome(pointer uint64) error {
	tag := d.u8()
	switch tag {
	case 0:
		return d.err
	case 5:
		return errorf(ErrCommitRefused, "the change set has %d IDs; the limit is %d", d.varint(), d.varint())
	case 7:
		return d.overload()
	case 12:
		return errorf(ErrCommitRefused, "the batch has %d bytes for %d stores; the limit is %d bytes", d.varint(), d.varint(), d.varint())
	}
	if other := d.u64(); other != pointer {
		d.fail("it is about transaction %d instead of %d", other, pointer)
	}
	switch tag {
	case 1:
		return &ConflictError{ChangeID: d.u64(), CSN: d.varint(), Winner: d.u64(), Label: d.text()}
	case 2:
		return errorf(ErrTooOld, "it saw commit %d, and conflicts are known from %d on: run it again", d.varint(), d.varint())
	case 3:
		return errorf(ErrExpired, "run it again, with a longer Lifetime if necessary")
	case 4:
		return &NotInProgressError{Status: d.status()}
	case 6:
		return errorf(ErrCommitRefused, "a long transaction cannot declare keys")
	case 9:
		return errorf(ErrCommitRefused, "the server knows of %d checkpoints, and the client of %d", d.varint(), d.varint())
	case 10:
		return errorf(ErrCommitRefused, "the transaction has reached the limit of %d checkpoints", d.varint())
	case 11:
		return errorf(ErrHeld, "batch %[2]d holds change ID %016[1]x until it is applied: run the transaction again", d.u64(), d.u64())
	}
	d.fail("unexpected outcome %d", tag)
	return d.err
}

// commitOutcomes reads the reply to a commit. A reply that is malformed anywhere is trusted for none of its items.
func (d *decoder) commitOutcomes(req *request) commitOutcomes {
	outcomes := commitOutcomes{csns: make([]uint64, req.count)}
	var csn uint64
	for i := range req.seats {
		place := req.seats[i].place
		if place == notSent {
			continue
		}
		if err := d.outcome(le.Uint64(req.item(i))); err == nil {
			csn += d.zigzag()
			outcomes.csns[place] = csn
		} else if outcomes.refusals == nil {
			outcomes.refusals = map[uint32]error{place: err}
		} else {
			outcomes.refusals[place] = err
		}
	}
	outcomes.malformed = d.end()
	return outcomes
}

// storeResult reads the result of a store request. After nil, the payload of success follows.
func (d *decoder) storeResult() error {
	switch tag := d.u8(); tag {
	case 0:
	case 1:
		return errorf(ErrStoreRefused, "the store is not registered: register it, clean it, and report again")
	case 2:
		return errorf(ErrStoreRefused, "bound %d is above the highest issued, %d: call CleanBound and clean again", d.u64(), d.u64())
	case 3:
		return errorf(ErrStoreRefused, "%d stores are registered already", d.varint())
	default:
		d.fail("unknown store result %d", tag)
	}
	return d.err
}
