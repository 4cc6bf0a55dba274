package seriatim

import (
	"context"
	"iter"
	"math"
	"strings"
	"sync/atomic"
	"time"
	"unicode/utf8"
)

const pollWaitMax = 10 * time.Second // of one request

// A Commit is one transaction in the feed.
type Commit struct {
	Position string    // for [FollowOptions] and [Follower.Acknowledge]
	ID       uint64    // of the transaction
	Time     time.Time // of the commit
	Label    string    // of the transaction, or empty
	Changes  []Change  // one for each key
	Messages []Message // in the order of [TableTx.Emit]

	// TokenName is the name of the token that has made the commit, or empty.
	TokenName string
}

// IsCopy reports whether the changes are existing rows from the first copy of [DB.Consume], and not those of a transaction.
func (c Commit) IsCopy() bool { return c.ID == 0 && len(c.Changes) > 0 }

// A Change is the last put or delete of a key in a transaction, or else the sum of its adds. With [Drops], it can also be the deletion
// of all keys of a table, and then has no key.
type Change struct {
	Kind   ChangeKind
	Table  string
	Entry        // only a put has a value
	Amount int64 // of an add
}

// A ChangeKind is the operation of a [Change].
type ChangeKind uint8

const (
	ChangePut    ChangeKind = writePut // also for [TableTx.SetCounter]
	ChangeDelete ChangeKind = writeDelete
	ChangeAdd    ChangeKind = writeAdd
	ChangeEmpty  ChangeKind = 3 // by [DB.EmptyTable]; only with [Drops]
	ChangeDrop   ChangeKind = 4 // by [DB.DropTable]; only with [Drops]
)

func (k ChangeKind) String() string { return nameOf(k, "put", "delete", "add", "empty", "drop") }

// A Message is the arguments of a [TableTx.Emit].
type Message struct {
	Topic   string
	Payload []byte
}

// FollowOptions say where a [Follower] starts: by default, at the end of the feed.
type FollowOptions struct {
	// Holder is a name under which the feed keeps all commits that are not acknowledged. The follower starts with those.
	Holder string
	// After is a position that the consumer has stored. The follower starts after it, with or without a holder.
	After string
}

// A Follower reads the commits of a database in their order. It keeps its place after an error, needs no closing, and is safe for
// concurrent use: one goroutine can acknowledge while another waits for commits.
type Follower struct {
	client   *Client
	holder   string
	filter   []byte       // the flags and selectors of the extended operation, or nil for the plain one
	position atomic.Value // a string; written in the turn

	turn   gate // guards all that follows; not held while a poll waits
	place  place
	unread []Commit // received, and not returned yet
}

// A place is the point up to which a follower has received the feed.
type place struct{ cursor, position string }

// Follow returns a follower of the feed. The context governs only this call.
func (db *DB) Follow(ctx context.Context, options FollowOptions) (*Follower, error) {
	return db.FollowWith(ctx, options)
}

// FollowWith is [DB.Follow] for only some tables, prefixes or topics, or with [Drops]. A follower with a holder may get a commit without
// changes and messages, so that it acknowledges what was left out.
func (db *DB) FollowWith(ctx context.Context, options FollowOptions, feedOptions ...FeedOption) (_ *Follower, err error) {
	if err := db.refuseNested(ctx, "Follow", false); err != nil {
		return nil, err
	}
	f := &Follower{client: db.client, holder: options.Holder}
	var filter feedFilter
	for _, option := range feedOptions {
		if err := filter.apply(option); err != nil {
			return nil, err
		}
	}
	if len(feedOptions) > 0 {
		if f.filter, err = filter.encode(); err != nil {
			return nil, err
		}
	}
	if err := f.sendPosition(ctx, followOpen, options.After); err != nil {
		return nil, err
	}
	return f, nil
}

func checkHolder(holder string) error {
	if holder == "" || !utf8.ValidString(holder) {
		return errorf(ErrInvalidArgument, "a holder must be 1 to %d bytes of UTF-8", nameBytesMax)
	}
	return nil
}

// RemoveHolder releases the commits that the feed keeps under this name. A [DB.Consume] with this name then starts over.
func (db *DB) RemoveHolder(ctx context.Context, holder string) error {
	if err := checkHolder(holder); err != nil {
		return err
	} else if err := db.refuseNested(ctx, "RemoveHolder", false); err != nil {
		return err
	}
	f, call := Follower{holder: holder}, db.client.newCall(ctx)
	return f.ask(&call, &f.place, followRemove, func() []byte { return nil }, nil)
}

// Position returns the position up to which the follower has returned all commits. It may be past the last of them.
func (f *Follower) Position() string { return f.position.Load().(string) }

// Acknowledge durably releases the holder's commits up to a position. Its next follower starts after that.
func (f *Follower) Acknowledge(ctx context.Context, position string) error {
	return f.sendPosition(ctx, followAcknowledge, position)
}

func (f *Follower) sendPosition(ctx context.Context, action byte, position string) error {
	if !utf8.ValidString(f.holder) || !utf8.ValidString(position) {
		return errorf(ErrInvalidArgument, "a holder and a position must be valid UTF-8")
	}
	if !f.turn.lockWithin(ctx) {
		return f.client.stopped(ctx, nil)
	}
	defer f.leave()
	call := f.client.newCall(ctx)
	return f.ask(&call, &f.place, action, func() []byte { return appendText(nil, position) }, nil)
}

// FirstCopy returns a snapshot, and moves the follower and its holder to exactly that snapshot's commits. The option is [Lifetime].
func (f *Follower) FirstCopy(ctx context.Context, options ...TxOption) (*TableSnapshot, error) {
	o, err := newOptionsWithoutKey("FirstCopy", options)
	if err != nil {
		return nil, err
	} else if o.serializable || o.snapshotIsolation || o.hasLabel || o.hasRetries || o.independent {
		return nil, errorf(ErrInvalidArgument, "FirstCopy takes only the option Lifetime: leave the others out")
	} else if !f.turn.lockWithin(ctx) {
		return nil, f.client.stopped(ctx, nil)
	}
	defer f.leave()
	call, pointer := f.client.newCall(ctx), uint64(0)
	lifetime := func() []byte { return appendVarint(nil, milliseconds(o.lifetime)) }
	if err := f.ask(&call, &f.place, followFirstCopy, lifetime, func(d *decoder) { pointer = d.tablePointer(0) }); err != nil {
		return nil, err
	}
	f.unread = nil
	return newTableSnapshot(call.conn, pointer), nil
}

// Poll returns the next commits as soon as there is one, about 1 MiB at a time, or none after wait. The client's timeout comes on
// top of the wait; a deadline of the context does not.
func (f *Follower) Poll(ctx context.Context, wait time.Duration) ([]Commit, error) {
	if wait < 0 {
		return nil, errorf(ErrInvalidArgument, "the wait is negative")
	}
	return f.poll(ctx, wait, math.MaxInt)
}

// Next returns the next commit, and waits for it until the context ends.
func (f *Follower) Next(ctx context.Context) (Commit, error) {
	return only(f.poll(ctx, Forever, 1))
}

// All returns the results of [Follower.Next] up to its first error as an iterator.
func (f *Follower) All(ctx context.Context) iter.Seq2[Commit, error] {
	return func(yield func(Commit, error) bool) {
		for {
			if commit, err := f.Next(ctx); !yield(commit, err) || err != nil {
				return
			}
		}
	}
}

func (f *Follower) poll(ctx context.Context, wait time.Duration, most int) ([]Commit, error) {
	var from, to place
	var received []Commit
	var err error
	for start, asked := time.Now(), false; ; asked = true {
		if !f.turn.lockWithin(ctx) {
			return nil, f.client.stopped(ctx, nil)
		}
		// If another call has moved the follower meanwhile, the reply is dropped. The poll had no effect on the server.
		if asked = asked && f.place == from && len(f.unread) == 0; asked {
			f.place, f.unread = to, received
		}
		n := min(most, len(f.unread))
		commits := f.unread[:n:n]
		if from, f.unread = f.place, f.unread[n:]; len(f.unread) > 0 {
			f.position.Store(commits[n-1].Position)
		}
		f.leave()
		left := max(wait-time.Since(start), 0)
		if n > 0 {
			return commits, nil
		} else if asked && (err != nil || left == 0) {
			return nil, err
		}
		to = from
		received, err = f.receive(ctx, &to, min(left, pollWaitMax))
	}
}

// newWaitingCall returns a call for which the server may wait, and a function that encodes what is left of the wait.
func (c *Client) newWaitingCall(ctx context.Context, wait time.Duration) (_ call, timeLeft func() []byte) {
	call, until := c.newCall(ctx), time.Now().Add(wait)
	if _, ok := ctx.Deadline(); !ok {
		call.deadline = call.deadline.add(wait)
	}
	return call, func() []byte { return appendVarint(nil, milliseconds(time.Until(until))) }
}

func (f *Follower) receive(ctx context.Context, at *place, wait time.Duration) (commits []Commit, err error) {
	call, timeLeft := f.client.newWaitingCall(ctx, wait)
	if err := f.ask(&call, at, followPoll, timeLeft, func(d *decoder) { commits, _ = d.commits(f.filter != nil) }); err != nil {
		return nil, err
	}
	return commits, nil
}

// leave ends the turn.
func (f *Follower) leave() {
	if len(f.unread) == 0 {
		f.unread = nil
		f.position.Store(f.place.position)
	}
	f.turn.unlock()
}

// ask encodes each attempt anew, since the cursor and the time left change. A malformed reply does not move the place.
func (f *Follower) ask(call *call, at *place, action byte, fields func() []byte, read func(*decoder)) error {
	op := opFollow
	if f.filter != nil {
		op = opFollowExtended
	}
	for {
		body := append(append(appendText(appendText([]byte{action}, f.holder), at.cursor), f.filter...), fields()...)
		req, err := call.attempt(&question{op: op, body: body, begins: action == followFirstCopy || action == followConsume})
		if err == nil {
			d, next := decoder{rest: req.reply}, *at
			if cursor := d.text(); cursor != "" {
				next.cursor = cursor
			}
			if err = call.tableResult(&d, 0); err == nil {
				if next.position = d.text(); read != nil {
					read(&d)
				}
			}
			if d.end() != nil {
				return d.err
			}
			if *at = next; err == nil {
				return nil
			}
		}
		if err = call.retry(err); err != nil {
			return err
		}
	}
}

// commits reads the rest of a reply. A piece is the only commit of its reply.
func (d *decoder) commits(isExtended bool) (all []Commit, p piece) {
	for len(d.rest) > 0 {
		c := Commit{Position: d.text(), ID: d.u64(), Time: time.UnixMilli(int64(d.varint())), Label: d.text()}
		c.Position, c.TokenName, _ = strings.Cut(c.Position, " ")
		for count := d.varint(); count > 0 && d.err == nil; count-- {
			switch kind, name := d.u8(), d.text(); kind {
			case writePut:
				c.Changes = append(c.Changes, Change{ChangePut, name, Entry{d.text(), d.bytes()}, 0})
			case writeDelete:
				c.Changes = append(c.Changes, Change{ChangeDelete, name, Entry{Key: d.text()}, 0})
			case writeAdd:
				c.Changes = append(c.Changes, Change{ChangeAdd, name, Entry{Key: d.text()}, int64(d.u64())})
			case writeEmit:
				c.Messages = append(c.Messages, Message{name, d.bytes()})
			default:
				d.fail("unknown write %d", kind)
			}
		}
		if isExtended {
			p = d.commitKind(&c)
		}
		all = append(all, c)
	}
	return all, p
}

// commitKind reads the fields with which a commit of the extended operation ends.
func (d *decoder) commitKind(c *Commit) (p piece) {
	switch kind := d.u8(); kind {
	case commitOrdinary:
	case commitEmptied:
		c.Changes = append(c.Changes, Change{Kind: ChangeEmpty, Table: d.text()})
	case commitDropped:
		c.Changes = append(c.Changes, Change{Kind: ChangeDrop, Table: d.text()})
	case commitCopy:
		c.ID = 0 // for IsCopy
	case commitPiece:
		p = piece{number: d.varint(), isLast: d.flag()}
	default:
		d.fail("unknown kind of commit %d", kind)
	}
	return p
}
