package seriatim

import (
	"errors"
	"time"
	"unicode/utf8"
)

// The numbers of formats/wire/TABLES.md and JOBS.md.
const (
	actionWrite = iota
	actionGet
	actionCount
	actionScan
	actionCommit
	actionAbort
	actionSettle
	actionQuery // This action and those after it need the extended operation.
	_
	actionManage
	_
	actionFinish // This action and those after it need the operation for jobs.
	actionCancel
	actionRetry
	actionFailed
)

const (
	workerTake = iota
	workerRenew
	workerFail
	workerRelease
	workerComplete
	workerLeave
)

const jobIsGivenUp = 2 // a result of workerFail

const (
	partValues = iota
	partCounters
	partEntries
	partKeys
	partSize
	partDelete
)

const (
	manageCreate = iota
	manageEmpty
	manageDrop
)

const (
	commitOrdinary = iota
	commitEmptied
	commitDropped
	commitCopy
	commitPiece
)

const (
	writePut = iota
	writeDelete
	writeAdd
	writeSet
	writeEmit
	writePutExpiring
	writeEnqueueWithoutID // never sent, but it identifies an enqueue for an idempotency key
	writeEnqueue
	writeInsert
	writeExpect
	writeAddWithin
	writeClaim
	writeAddAndGet
	writeAppend
)

const (
	expectAbsent = iota
	expectPresent
	expectValue
)

const (
	followOpen = iota
	followPoll
	followAcknowledge
	followFirstCopy
	followRemove
	followConsume
	followWatch
)

const (
	failureAgain = iota + 1
	failureConflict
	failureLost
	failureInvalid
	failureUnavailable
	failureStore
	failureUnknown
	failureFeed
	failureForbidden
	failureUnsupported
	failureRepeated
	failureKeyReused
	failureCondition
)

const (
	itemsMax      = 4096    // writes, keys or entries of one request
	pageBytes     = 1 << 20 // of the writes, and of the keys, in one request
	headBytesMax  = 112     // of a pointer, a begin and the number of an action
	tableBytesMax = 255     // of a table's name or a topic
	keyBytesMax   = 16 << 10
	txBytesMax    = 64 << 20

	idempotencyKeyBytesMax = 255
	resultBytesMax         = 64 << 10
)

// advice is the part of a failure that is about the next attempt.
type advice struct {
	ended, retry, atOnce bool // ended: the server no longer has the transaction
	pause                time.Duration
}

// tableResult reads the start of a reply. After nil, the result follows. The pointer is for an unknown outcome.
func (c *call) tableResult(d *decoder, pointer uint64) error {
	if kind := d.u8(); kind != 0 {
		return c.tableFailure(kind, d, pointer)
	}
	return d.err
}

// tableFailure is a function of its own, so that a success does not touch its large stack frame.
func (c *call) tableFailure(kind byte, d *decoder, pointer uint64) (err error) {
	flags, pause, message := d.u8(), d.duration(), d.text()
	ended := kind != failureAgain && kind != failureUnknown
	advised := advice{ended: ended, retry: ended && flags&1 != 0, atOnce: flags&2 != 0, pause: pause}
	plain := func(kind error) error {
		failed := errorf(kind, "%s", message)
		failed.mayRetry = advised.retry
		return failed
	}
	switch kind {
	case failureAgain:
		err = &setback{errors.New(message)}
	case failureConflict:
		table, key, isRange := d.text(), d.text(), d.flag()
		err = &TableConflictError{Key: key, Winner: d.u64(), CSN: d.varint(), Label: d.text(), Table: table, Range: isRange}
	case failureLost:
		err = plain(ErrLost)
	case failureInvalid:
		err = plain(ErrInvalidArgument)
	case failureUnavailable:
		err = plain(ErrUnavailable)
	case failureStore:
		err = plain(ErrStore)
	case failureUnknown:
		err = &UnknownOutcomeError{ID: pointer, cause: errors.New(message)}
	case failureFeed:
		err = newFeedError(FeedReason(d.u8()), d.text(), message)
	case failureForbidden:
		err = plain(ErrForbidden)
	case failureUnsupported:
		err = plain(ErrUnsupported)
	case failureRepeated:
		err = &AlreadyCommittedError{Result: d.bytes()}
	case failureKeyReused:
		err = plain(ErrIdempotencyKeyReused)
	case failureCondition:
		err = &ConditionError{Condition(d.u8()), d.text(), d.text(), d.flag(), d.optionalBytes(), message}
	default:
		d.rest, err = nil, plain(ErrStore) // A new kind may have further fields.
	}
	if d.end() != nil {
		return d.err
	}
	c.advice = advised
	return err
}

// askTables repeats a request until it has a result or has failed. inDoubt says whether one that failed may have had its effect.
func (c *call) askTables(q *question, pointer uint64) (d decoder, inDoubt bool, err error) {
	return c.askTablesAnew(q, pointer, nil)
}

// askTablesAnew is askTables, and takes the body of each copy from newBody unless that is nil.
func (c *call) askTablesAnew(q *question, pointer uint64, newBody func() []byte) (d decoder, inDoubt bool, err error) {
	for {
		if newBody != nil {
			q.body = newBody()
		}
		req, err := c.attempt(q)
		if refusal, ok := err.(*ServerError); req.wasSent() && !(ok && refusal.hadNoEffect()) {
			inDoubt = true
		}
		if err == nil {
			d = decoder{rest: req.reply}
			req.recycle()
			if err = c.tableResult(&d, pointer); err == nil || c.advice.ended {
				return d, false, err
			}
		}
		if err = c.retry(err); err != nil {
			return d, inDoubt, err
		}
	}
}

// opOfAction returns the first operation that has an action. Each later operation accepts all that the earlier ones accept.
func opOfAction(action byte) opcode {
	if action >= actionFinish {
		return opJobTransaction
	} else if action >= actionQuery {
		return opTransactionExtended
	}
	return opTransaction
}

// A receipt is the result of a Commit.
type receipt struct {
	hasWrites bool
	position  string  // only from the extended operation
	numbers   []int64 // likewise
}

// decideTables sends a Commit or a Settle, and returns nil if the transaction has committed.
func (c *call) decideTables(q *question, pointer uint64) (receipt, error) {
	d, inDoubt, err := c.askTables(q, pointer)
	if err == nil {
		d.tablePointer(pointer)
		committed := receipt{hasWrites: d.varint() != 0}
		if q.op != opTransaction {
			committed.position = d.text()
			for len(d.rest) >= 8 {
				committed.numbers = append(committed.numbers, int64(d.u64()))
			}
		}
		if err, inDoubt = d.end(), true; err == nil {
			return committed, nil
		}
	}
	if inDoubt && OutcomeOf(err) == NotCommitted {
		err = &UnknownOutcomeError{ID: pointer, cause: err}
	}
	return receipt{}, err
}

// tablePointer reads the pointer of a result, which must be the known one unless that is 0.
func (d *decoder) tablePointer(known uint64) uint64 {
	pointer := d.u64()
	if pointer == 0 || known != 0 && pointer != known {
		d.fail("it is about the wrong transaction, %d", pointer)
		return known
	}
	return pointer
}

// begunBy returns the transaction that a reply has begun, or 0.
func begunBy(r *request) uint64 {
	d, isFollow := decoder{rest: r.reply}, r.op == opFollow || r.op == opFollowExtended
	if isFollow {
		d.bytes() // the cursor
	}
	if d.u8() != 0 {
		return 0
	}
	if isFollow {
		d.bytes() // the position
	}
	return d.u64()
}

// abortTableTx does not wait, and is never repeated: the end of the connection aborts the transaction too.
func (c *conn) abortTableTx(pointer uint64) {
	if pointer != 0 {
		req := c.client.requests.get()
		req.op, req.body = opTransaction, append(appendU64(make([]byte, 0, 9), pointer), actionAbort)
		c.submit(req)
	}
}

// checkKeys also checks the name of their table, or a topic.
func checkKeys(table string, keys ...string) error {
	if len(table) > tableBytesMax || !utf8.ValidString(table) {
		return errorf(ErrInvalidArgument, "a table name or topic must be at most %d bytes of UTF-8", tableBytesMax)
	}
	for _, key := range keys {
		if err := checkPacked(key); err != nil {
			return err
		} else if len(key) > keyBytesMax {
			return errorf(ErrInvalidArgument, "a key of table %q has %d bytes; the limit is %d", table, len(key), keyBytesMax)
		}
	}
	return nil
}
