package seriatim

import (
	"context"
	"errors"
	"fmt"
	"reflect"
)

// The kinds of errors, for [errors.Is].
var (
	// ErrConflict matches a [ConflictError].
	ErrConflict = retryableKind("conflict")
	// ErrHeld means that an atomic batch holds one of the keys until it is applied.
	ErrHeld = retryableKind("a key is held")
	// ErrTooOld means that the transaction is too old for conflict detection.
	ErrTooOld = retryableKind("the transaction is too old")
	// ErrExpired means that the transaction outlived its [Lifetime], and is invalid now.
	ErrExpired = retryableKind("the transaction has expired")
	// ErrSnapshotTooOld means that the versions of a [Snapshot] may have been removed. Take a new one.
	ErrSnapshotTooOld = retryableKind("the snapshot has expired")
	// ErrUnavailable means that there was no reply, or only overload, until the deadline. It never matches a commit in doubt.
	ErrUnavailable = retryableKind("the server is unavailable")
	// ErrLost means that a transaction on tables has ended without a commit: by its [Lifetime], a lost connection or a failover.
	ErrLost = retryableKind("the transaction is lost")

	// ErrStore means that a store of the table server has failed, or does not belong to the database.
	ErrStore = finalKind("a store has failed")
	// ErrForbidden means that the token lacks a right for a table, a topic or a consumer. The message says how to grant it.
	ErrForbidden = finalKind("forbidden")
	// ErrUnsupported means that the table server or its database lacks a call. The message says what to upgrade.
	ErrUnsupported = finalKind("not supported")
	// ErrAlreadyCommitted matches an [AlreadyCommittedError].
	ErrAlreadyCommitted = finalKind("a transaction with this idempotency key has committed before")
	// ErrIdempotencyKeyReused means that the [IdempotencyKey] has committed with another request. This request has had no effect.
	ErrIdempotencyKeyReused = finalKind("the idempotency key is reused")
	// ErrConditionFailed matches a [ConditionError].
	ErrConditionFailed = finalKind("a condition does not hold")
	// ErrFeed matches a [FeedError].
	ErrFeed = finalKind("the feed cannot go on")
	// ErrUnknownOutcome matches an [UnknownOutcomeError].
	ErrUnknownOutcome = finalKind("the outcome is unknown")
	// ErrNotInProgress matches a [NotInProgressError].
	ErrNotInProgress = finalKind("the transaction is not in progress")
	// ErrBeginRefused means that the options of a transaction, or a number of timestamps, are outside the server's limits.
	ErrBeginRefused = finalKind("begin refused")
	// ErrCommitRefused means that a change set, batch or checkpoint breaks a limit or a rule. The transaction stays open.
	ErrCommitRefused = finalKind("commit refused")
	// ErrStoreRefused means that a store is unregistered, reported a bound that was never issued, or is one too many.
	ErrStoreRefused = finalKind("store request refused")
	// ErrUntrusted means that the server's certificate has an untrusted issuer, names another host, or has expired. It also
	// means an address to which the client does not send its token without TLS: see [WithToken].
	ErrUntrusted = finalKind("the server is not trusted")
	// ErrUnauthorized matches the [ServerError] for a token that is missing, unknown, or lacks the required role.
	ErrUnauthorized = finalKind("unauthorized")
	// ErrWrongStore matches the [ServerError] of a server with another sequencer ID than the client expects. It also means a
	// table server in place of a sequencer, or the reverse.
	ErrWrongStore = finalKind("wrong sequencer")
	// ErrWentBack means that the server has lost acknowledged state. No guarantee holds: stop.
	ErrWentBack = finalKind("the server has lost acknowledged state")
	// ErrProtocol means that a reply is malformed.
	ErrProtocol = finalKind("malformed reply")
	// ErrInvalidArgument means that an argument or a call is impossible. Nothing was sent, unless a table server refused it.
	ErrInvalidArgument = finalKind("invalid argument")
	// ErrTxDone means that the transaction has already been committed or ended.
	ErrTxDone = finalKind("the transaction has ended")
	// ErrClosed means that the client or the chain is closed.
	ErrClosed = finalKind("closed")
)

// IsRetryable reports whether running the whole transaction again is safe and may help.
func IsRetryable(err error) bool {
	var known verdict
	return errors.As(err, &known) && known.retryable() && OutcomeOf(err) == NotCommitted
}

// OutcomeOf returns the outcome of the transaction whose [Tx.Commit], [Tx.Record], [Client.Run] or [DB.Run] returned err, which
// may be wrapped. For nil that is [Committed].
func OutcomeOf(err error) Outcome {
	var known verdict
	switch {
	case err == nil:
		return Committed
	case errors.Is(err, ErrUnknownOutcome):
		return Unknown
	case errors.As(err, &known):
		return known.outcome()
	}
	return NotCommitted
}

// verdict is implemented by all errors of this package.
type verdict interface {
	retryable() bool
	outcome() Outcome
}

// failure is an error without public fields: a kind, or an instance of one.
type failure struct {
	kind      error
	message   string
	cause     error
	mayRetry  bool
	committed bool
	isKind    bool
}

func retryableKind(message string) error {
	return &failure{message: message, mayRetry: true, isKind: true}
}
func finalKind(message string) error { return &failure{message: message, isKind: true} }

func errorf(kind error, format string, args ...any) *failure {
	of := kind.(*failure)
	return &failure{kind: kind, message: of.message + ": " + fmt.Sprintf(format, args...), mayRetry: of.mayRetry}
}

func (e *failure) causedBy(cause error) *failure {
	e.cause = cause
	return e
}

func (e *failure) Error() string        { return "seriatim: " + e.message }
func (e *failure) Is(target error) bool { return target == e.kind }
func (e *failure) Unwrap() error        { return e.cause }
func (e *failure) retryable() bool      { return e.mayRetry }

func (e *failure) outcome() Outcome {
	if e.committed {
		return Committed
	}
	return NotCommitted
}

// callerFailure reports the error of the caller's own code: a participant, or the function of a run. That code may have used
// another transaction, whose outcome must not pass for this one's.
func callerFailure(what string, err error) *failure {
	e := &failure{message: what + ": " + err.Error(), cause: err}
	if OutcomeOf(err) == Unknown {
		e.cause = hiding[*UnknownOutcomeError]{err, ErrUnknownOutcome}
	}
	return e
}

// functionFailure returns the error of a run that did not commit because its function returned err.
func functionFailure(err error) error {
	if OutcomeOf(err) != NotCommitted {
		return callerFailure("this transaction did not commit, because its function failed", err)
	}
	return err
}

// withoutRepetition returns the error of a run on tables whose function has failed with the [AlreadyCommittedError] of another
// transaction. The caller of the run would take that error to mean that the run's own work is done.
func withoutRepetition(err error) error {
	const what = "this transaction did not commit, because its function failed with the error of another transaction"
	return callerFailure(what, hiding[*AlreadyCommittedError]{err, ErrAlreadyCommitted})
}

// hiding matches all that its error matches, except one kind and that kind's type E.
type hiding[E error] struct {
	error
	kind error
}

func (e hiding[E]) Is(target error) bool {
	return target != e.kind && errors.Is(e.error, target)
}

func (e hiding[E]) As(target any) bool {
	_, isHidden := target.(*E)
	return !isHidden && errors.As(e.error, target)
}

// An interruption is the end of a context. It matches the context's error and its [context.Cause]. That cause may be the error of
// another transaction, as in an errgroup, so it lends none of this package's kinds and types.
type interruption struct{ err, cause error }

// interruptionOf takes a context that has not ended for one whose call has reached the client's timeout.
func interruptionOf(ctx context.Context) *interruption {
	if err := ctx.Err(); err != nil {
		return &interruption{err, context.Cause(ctx)}
	}
	return &interruption{err: context.DeadlineExceeded}
}

func (e *interruption) Error() string { return e.err.Error() + e.note() }

// note returns what the cause adds to a message.
func (e *interruption) note() string {
	if e.cause == nil || e.cause == e.err {
		return ""
	}
	return " (" + e.cause.Error() + ")"
}

func (e *interruption) Unwrap() error { return e.err }

func (e *interruption) Is(target error) bool {
	own, ok := target.(*failure)
	return !(ok && own.isKind) && errors.Is(e.cause, target)
}

func (e *interruption) As(target any) bool {
	own := reflect.TypeOf(target).Elem().Implements(reflect.TypeFor[verdict]())
	return !own && errors.As(e.cause, target)
}

// describe returns the text of an error for use inside another.
func describe(err error) string {
	switch err := err.(type) {
	case *failure:
		return err.message
	case *ServerError:
		return err.describe()
	}
	return err.Error()
}

// A ConflictError reports that another transaction changed one of the keys after this one began. Roll back and run it again.
type ConflictError struct {
	Key      string // as it was declared
	ChangeID uint64 // the hash that stands for the key, or for the adds to it; 0 with tables
	CSN      uint64 // the winner's commit number, or 0 if it has reserved the key and not committed yet
	Winner   uint64 // the winner's ID, or 0 if the server no longer knows it
	Label    string // the winner's label
}

func (e *ConflictError) Error() string { return e.message(fmt.Sprintf("%q", e.Key)) }

func (e *ConflictError) message(over string) string {
	winner := "a reservation"
	if e.CSN != 0 {
		winner = fmt.Sprintf("commit %d", e.CSN)
	}
	if e.Label != "" {
		winner += fmt.Sprintf(" of %q", e.Label)
	}
	return fmt.Sprintf("seriatim: conflict over %s with %s: run the transaction again", over, winner)
}

// Is matches [ErrConflict].
func (e *ConflictError) Is(target error) bool { return target == ErrConflict }
func (e *ConflictError) retryable() bool      { return true }
func (e *ConflictError) outcome() Outcome     { return NotCommitted }

// A TableConflictError is a [ConflictError] in a table.
type TableConflictError struct {
	ConflictError
	Table string
	Range bool // whether the key is the prefix of a scanned range

	reached reachedLimit // if a run has given up with this conflict
}

func (e *TableConflictError) Error() string {
	over := fmt.Sprintf("%s in table %q", readableKey(e.Key), e.Table)
	if e.Range {
		over = "the prefix " + over
	}
	return e.message(over) + e.reached.note
}

// Unwrap returns the [ConflictError].
func (e *TableConflictError) Unwrap() error { return &e.ConflictError }

// A NotInProgressError reports that the transaction had already ended. Run it again if it did not commit.
type NotInProgressError struct {
	Status Status
}

func (e *NotInProgressError) Error() string {
	return fmt.Sprintf("seriatim: the transaction is not in progress: it is %v", e.Status)
}

// Is matches [ErrNotInProgress].
func (e *NotInProgressError) Is(target error) bool { return target == ErrNotInProgress }
func (e *NotInProgressError) retryable() bool      { return e.outcome() == NotCommitted }
func (e *NotInProgressError) outcome() Outcome     { return e.Status.Outcome() }

// An UnknownOutcomeError reports a commit that may have succeeded. Neither undo nor repeat the transaction before [Tx.Settle],
// [Client.Settle] or [DB.Settle] has given its outcome.
type UnknownOutcomeError struct {
	ID    uint64 // see [Tx.ID]
	cause error
}

func (e *UnknownOutcomeError) Error() string {
	message := fmt.Sprintf("seriatim: it is not known whether transaction %d committed: call Settle", e.ID)
	if e.cause != nil {
		message += " (" + describe(e.cause) + ")"
	}
	return message
}

// Is matches [ErrUnknownOutcome], and the error and the [context.Cause] of the context if that ended the call. It matches no other
// cause, since those would mean that the transaction did not commit.
func (e *UnknownOutcomeError) Is(target error) bool {
	var why *interruption
	return target == ErrUnknownOutcome || errors.As(e.cause, &why) && errors.Is(why, target)
}

// As finds the [context.Cause] of the context that ended the call.
func (e *UnknownOutcomeError) As(target any) bool {
	var why *interruption
	return errors.As(e.cause, &why) && errors.As(why, target)
}

func (e *UnknownOutcomeError) retryable() bool  { return false }
func (e *UnknownOutcomeError) outcome() Outcome { return Unknown }

// An AlreadyCommittedError reports that an earlier transaction with the same [IdempotencyKey] has committed. This one has written nothing.
type AlreadyCommittedError struct {
	Result []byte // what the earlier transaction has passed to [TableTx.SetResult], or empty
	_      struct{}
}

func (e *AlreadyCommittedError) Error() string {
	return ErrAlreadyCommitted.Error() + ": use its result, or pass another key for another request"
}

// Is matches [ErrAlreadyCommitted].
func (e *AlreadyCommittedError) Is(target error) bool { return target == ErrAlreadyCommitted }
func (e *AlreadyCommittedError) retryable() bool      { return false }
func (e *AlreadyCommittedError) outcome() Outcome     { return NotCommitted }

// A FeedError reports that the feed does not go on from a follower's position. [Follower.FirstCopy] starts over.
type FeedError struct {
	Reason   FeedReason
	Position string // where the feed starts now, or was restored; empty for [FeedOther]
	message  string
}

// A FeedReason is the cause of a [FeedError].
type FeedReason uint8

const (
	FeedGone     FeedReason = iota + 1 // the entries after the position are gone
	FeedRestored                       // a restore has undone entries that the consumer may have seen
	FeedOther                          // for example, the position is of another database
	FeedCleared                        // a table was emptied or dropped, and the consumer lacks the option [Drops]
)

func (r FeedReason) String() string { return nameOf(r, "none", "gone", "restored", "other", "cleared") }

func newFeedError(reason FeedReason, position, message string) *FeedError {
	if reason == FeedCleared {
		message += "; to get such commits, pass the option Drops to FollowWith or Consume, and handle ChangeEmpty and ChangeDrop"
	} else if reason > FeedCleared {
		reason = FeedOther
	}
	return &FeedError{Reason: reason, Position: position, message: message}
}

func (e *FeedError) Error() string { return ErrFeed.Error() + ": " + e.message }

// Is matches [ErrFeed].
func (e *FeedError) Is(target error) bool { return target == ErrFeed }
func (e *FeedError) retryable() bool      { return false }
func (e *FeedError) outcome() Outcome     { return NotCommitted }

// A ServerError is the server's refusal of a whole request. The wire protocol's table of errors explains the fields.
type ServerError struct {
	Code         int
	Asked, Limit uint64
	Message      string
	closes       bool
	report       string // what each candidate said, if this is the refusal of a hello
}

const (
	codeBadVersion         = 3
	codeOverloaded         = 7
	codeDiskFull           = 8
	codeShuttingDown       = 9
	codeWrongStore         = 10
	codeNotLeader          = 11
	codeUnauthorized       = 12
	codeLogFailed          = 13
	codeTooManyConnections = 14
	codeSlowReader         = 15
	codeStillQueued        = 16
)

var codeNames = map[int]string{
	1: "FrameTooLarge", 2: "UnknownOp", 3: "BadVersion", 4: "NotHello", 5: "Malformed", 6: "LimitExceeded", 7: "Overloaded",
	8: "DiskFull", 9: "ShuttingDown", 10: "WrongStore", 11: "NotLeader", 12: "Unauthorized", 13: "LogFailed",
	14: "TooManyConnections", 15: "SlowReader", 16: "StillQueued",
}

func (e *ServerError) Error() string { return "seriatim: " + e.describe() }

func (e *ServerError) describe() string {
	name, known := codeNames[e.Code]
	switch {
	case e.report != "":
		return "cannot connect: " + e.report
	case !known:
		name = fmt.Sprintf("error %d", e.Code)
	case e.Code == codeNotLeader && e.Message == "":
		return name + ": the cluster has no leader"
	case e.Code == codeNotLeader:
		return fmt.Sprintf("%s: the leader is %q", name, e.Message)
	}
	return fmt.Sprintf("%s: %q", name, e.Message)
}

// Is matches [ErrUnauthorized] and [ErrWrongStore] for their codes.
func (e *ServerError) Is(target error) bool {
	return target == ErrUnauthorized && e.Code == codeUnauthorized || target == ErrWrongStore && e.Code == codeWrongStore
}

// transient reports whether the client itself repeats the request.
func (e *ServerError) transient() bool {
	switch e.Code {
	case codeOverloaded, codeShuttingDown, codeNotLeader, codeLogFailed, codeTooManyConnections, codeSlowReader:
		return true
	}
	return false
}

// hadNoEffect reports whether the code rules out that the request was executed.
func (e *ServerError) hadNoEffect() bool {
	_, known := codeNames[e.Code]
	return known && e.Code != codeShuttingDown && e.Code != codeLogFailed && e.Code != codeSlowReader
}

func (e *ServerError) retryable() bool  { return e.transient() || e.Code == codeDiskFull }
func (e *ServerError) outcome() Outcome { return NotCommitted }

// A setback ends one attempt, and the call repeats its request: a lost connection or an overload.
type setback struct {
	cause error
}

func (e *setback) Error() string { return describe(e.cause) }

// errMismatch never reaches a caller, who asks again without a base.
var errMismatch = errors.New("a snapshot does not match its base or its digest")
