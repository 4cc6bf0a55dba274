package seriatim

import (
	"context"
	"slices"
	"sync/atomic"
	"time"
)

var errTableTxDone error = errorf(ErrTxDone, "use a transaction only inside its function, and a snapshot only until Close")

// A TableReader has the reads of a [TableTx] or a [TableSnapshot]. They see one snapshot, and a transaction's own writes. A key is
// a string of any bytes, at most 16 KiB. Concurrent calls take turns.
//
// After a call has failed, timed out or been cancelled, all further calls and the commit fail with the same error. Only an argument
// that the client itself refuses, with [ErrInvalidArgument], has no such effect in a read. If that read is a [Scan], the function
// must have asked for its error.
type TableReader struct {
	// Each attempt allocates this, so what few transactions need is behind pointers.
	client   *Client
	run      runState
	failure  atomic.Pointer[error]     // atomic, because a caller that gives up waiting for its turn sets it
	scans    atomic.Pointer[scanState] // nil before the first scan
	calls    atomic.Int32              // those that have the turn or wait for it
	writable bool
	isRetry  bool // an earlier attempt of its run has failed

	turn       gate // guards all that follows, and the scans
	*workspace      // nil after the end
	begin      tableBegin
	conn       *conn  // to which the transaction belongs
	pointer    uint64 // 0 unless the server has it open
	id         uint64 // the pointer, also after the end
	advice     advice // of the failure
	position   string // of its commit in the feed, if that was asked for

	hasCommittedWrites bool
	outlivesRun        bool // it becomes a snapshot, whose lifetime the deadline of its run does not shorten
	hadClientTimeout   bool // the call that has failed had no other deadline than the client's timeout
}

// A runState is what a transaction knows of the run that it is an attempt of.
type runState struct {
	ctx           context.Context
	nesting       *nesting
	claim         *claim // nil without an idempotency key
	deadline      instant
	hasDeadline   bool
	wantsPosition bool
	isLoneRead    bool          // a read without a function of the program, which the observer of attempts does not see
	hasReturned   atomic.Bool   // the function has
	callNumber    atomic.Uint64 // increases after each call of a consumer's function, which shares the transaction with its batch
	functionEnd   instant
	interrupted   context.Context // of the worker whose save this is, or nil: see contextOfCall
	work          *assignment     // nil unless the transaction is a consumer's
}

type tableBegin struct {
	serializable, once bool
	lifetime           time.Duration
	run, site          uint64
	label              string
}

func (o *tableBegin) append(b []byte) []byte {
	b = appendVarint(append(b, bit(o.serializable, 1)|bit(o.once, 2)), milliseconds(o.lifetime))
	return appendText(appendVarint(appendVarint(b, o.run), o.site), o.label)
}

// Get returns the value of a key, or nil if it is absent. An empty value is not nil. For text, use string(value).
func (r *TableReader) Get(ctx context.Context, table, key string) ([]byte, error) {
	return only(readKeys(ctx, r, make([][]byte, 0, 1), table, key))
}

// GetMany is [TableReader.Get] for any number of keys, which share their round trips. The values are in the order of the keys.
func (r *TableReader) GetMany(ctx context.Context, table string, keys ...string) ([][]byte, error) {
	return readKeys(ctx, r, make([][]byte, 0, len(keys)), table, keys...)
}

// Counter returns the value of a counter, or 0 if it is absent.
func (r *TableReader) Counter(ctx context.Context, table, key string) (int64, error) {
	return only(readKeys(ctx, r, make([]int64, 0, 1), table, key))
}

// Counters is [TableReader.Counter] for any number of keys, which share their round trips. The values are in the order of the keys.
func (r *TableReader) Counters(ctx context.Context, table string, keys ...string) ([]int64, error) {
	return readKeys(ctx, r, make([]int64, 0, len(keys)), table, keys...)
}

func only[T any](values []T, err error) (value T, _ error) {
	if err == nil {
		value = values[0]
	}
	return value, err
}

// readKeys appends values or counters to an empty slice. That of a single key can so stay on its caller's stack.
func readKeys[T []byte | int64](ctx context.Context, r *TableReader, values []T, table string, keys ...string) ([]T, error) {
	if err := checkKeys(table, keys...); err != nil {
		return nil, err
	}
	if err := r.enter(ctx); err != nil {
		return nil, err
	}
	defer r.leave()
	action := byte(actionGet)
	if _, areCounters := any(values).([]int64); areCounters {
		action = actionCount
	}
	call, fields := r.newCall(ctx), make([]byte, 0, 128)
	for len(values) < len(keys) {
		before := len(values)
		asked := firstKeys(keys[before:], min(pageBytes, r.capacity())-len(table)-4)
		r.begin.once = r.begin.once && len(asked) == len(keys)
		fields = appendKeys(fields[:0], table, asked)
		d, err := r.read(&call, action, fields)
		if err == nil {
			for more := true; more; more = len(d.rest) > 0 && len(values) < before+len(asked) {
				values = append(values, readValue[T](&d))
			}
			err = d.end()
		}
		if err != nil {
			return nil, r.fail(&call, err)
		}
	}
	if r.begin.once {
		r.pointer = 0
	}
	return values, nil
}

// readValue switches on the type, because a function as an argument would move the decoder to the heap.
func readValue[T []byte | int64](d *decoder) (value T) {
	switch to := any(&value).(type) {
	case *[]byte:
		*to = d.optionalBytes()
	case *int64:
		*to = d.counter()
	}
	return value
}

func appendKeys(b []byte, table string, keys []string) []byte {
	b = appendVarint(appendText(b, table), uint64(len(keys)))
	for _, key := range keys {
		b = appendText(b, key)
	}
	return b
}

// newCall returns a call that ends with the deadline of the run, even if the function has passed another context.
func (r *TableReader) newCall(ctx context.Context) (call call) {
	call.start(r.contextOfCall(ctx), r.client)
	if r.run.hasDeadline {
		call.deadline = min(call.deadline, r.run.deadline)
	}
	return call
}

// contextOfCall lets the save of an interrupted worker succeed. A save usually reads with the context of its perform, which has ended then.
func (r *TableReader) contextOfCall(ctx context.Context) context.Context {
	if r.run.interrupted != nil && r.run.interrupted.Err() != nil {
		return context.WithoutCancel(ctx)
	}
	return ctx
}

// firstKeys returns those that fit one request, and at least one.
func firstKeys(keys []string, space int) []string {
	for i, key := range keys {
		if space -= len(key) + 3; i == itemsMax || i > 0 && space < 0 {
			return keys[:i]
		}
	}
	return keys
}

// capacity returns how many bytes the fields of an action and the writes may have in one request.
func (r *TableReader) capacity() int {
	return int(min(r.client.conn.Load().server.bodyBytesMax, bodyBytesMax)) - headBytesMax
}

// enter takes the turn, unless it returns an error.
func (r *TableReader) enter(ctx context.Context) error {
	r.calls.Add(1)
	if !r.turn.lockWithin(r.contextOfCall(ctx)) {
		r.setFailure(r.client.stopped(ctx, nil))
		r.calls.Add(-1)
		return r.err()
	}
	err := r.err()
	if err != nil {
		r.leave()
	}
	return err
}

func (r *TableReader) leave() {
	r.turn.unlock()
	r.calls.Add(-1)
}

func (r *TableReader) err() error {
	if err := r.failure.Load(); err != nil {
		return *err
	}
	return nil
}

func (r *TableReader) setFailure(err error) bool { return r.failure.CompareAndSwap(nil, &err) }

// fail ends the transaction with the error of a call, if there is one, and returns it.
func (r *TableReader) fail(call *call, err error) error {
	if err == nil {
		return nil
	}
	if r.setFailure(err) {
		_, hasDeadline := call.ctx.Deadline()
		r.advice, r.hadClientTimeout = call.advice, !hasDeadline
	}
	if !call.advice.ended && OutcomeOf(err) != Unknown {
		r.conn.abortTableTx(r.pointer)
	}
	r.pointer = 0
	return err
}

func (r *TableReader) end() {
	r.turn.lock()
	defer r.turn.unlock()
	r.failure.Store(&errTableTxDone)
	r.conn.abortTableTx(r.pointer)
	if r.pointer = 0; r.workspace != nil { // A snapshot may be closed twice.
		r.workspace.release()
		r.workspace = nil
	}
	if scans := r.scans.Load(); scans != nil {
		scans.current = nil
	}
}

// read sends the new writes and an action, and returns its result after the pointer.
func (r *TableReader) read(call *call, action byte, fields []byte) (decoder, error) {
	writes, err := r.sendAhead(call, r.capacity()-len(fields))
	if err != nil {
		return decoder{}, err
	}
	return r.step(call, action, fields, writes)
}

// sendAhead empties the buffer. It returns the last writes if they fit into space bytes, and sends all others.
func (r *TableReader) sendAhead(call *call, space int) (writePage, error) {
	full, last := r.writes.takePages()
	for _, page := range full {
		if err := r.sendWrites(call, page); err != nil {
			return writePage{}, err
		}
	}
	if len(last.encoded) > max(space, 0) {
		return writePage{}, r.sendWrites(call, last)
	}
	return last, nil
}

func (r *TableReader) sendWrites(call *call, writes writePage) error {
	d, err := r.step(call, actionWrite, nil, writes)
	return d.endWith(err)
}

func (r *TableReader) step(call *call, action byte, fields []byte, writes writePage) (decoder, error) {
	op := max(opOfAction(action), writes.op)
	d, _, err := call.askTables(&question{op: op, body: r.encode(action, fields, writes.encoded), begins: r.pointer == 0}, r.pointer)
	if err != nil {
		return decoder{}, err
	}
	r.conn, r.pointer = call.conn, d.tablePointer(r.pointer)
	r.id = r.pointer
	return d, d.err
}

// beginWithinDeadline shortens the lifetime, so that the server holds nothing for a run that has given up. A spare keeps the whole
// lifetime: it is committed at once, and could otherwise serve no later run.
func (r *TableReader) beginWithinDeadline() tableBegin {
	begin := r.begin
	if !r.run.hasDeadline || r.outlivesRun {
		return begin
	}
	if left := max(r.client.clock.until(r.run.deadline), time.Millisecond); left < lifetimeOrDefault(begin.lifetime) {
		begin.lifetime = left
	}
	return begin
}

func lifetimeOrDefault(lifetime time.Duration) time.Duration {
	if lifetime == 0 {
		return tableLifetimeDefault
	}
	return lifetime
}

// encode returns the body of a request, which is valid until the next.
func (r *TableReader) encode(action byte, fields, writes []byte) []byte {
	body := appendU64(slices.Grow(r.body[:0], headBytesMax+len(fields)+len(writes)), r.pointer)
	if r.pointer == 0 {
		begin := r.beginWithinDeadline()
		body = begin.append(body)
	}
	r.body = append(append(append(body, action), fields...), writes...)
	return r.body
}
