package seriatim

import "fmt"

// An Outcome is what the client knows about a commit.
type Outcome uint8

const (
	Unknown      Outcome = iota // it may have committed
	Committed                   // it is committed, or recorded as an atomic batch
	NotCommitted                // it has not committed
)

func (o Outcome) String() string { return nameOf(o, "unknown", "committed", "not committed") }

// A State is the stage that a transaction has reached on the server.
type State uint8

const (
	StateOpen      State = iota // in progress
	StateDeciding               // its end is being decided, or is not durable yet
	StateCommitted              // durably committed
	StateRefused                // its commit failed, and it can be aborted or invalidated
	StateAborted                // ended, and none of its writes remain
	StateInvalid                // ended, and snapshots exclude its writes
	StateForgotten              // the server no longer has its outcome, or it never began
	StateRecorded               // an atomic batch, which commits once it is applied
)

func (s State) String() string {
	return nameOf(s, "open", "deciding", "committed", "refused", "aborted", "invalid", "forgotten", "recorded")
}

// A Cause is the reason why a transaction is invalid.
type Cause uint8

const (
	CauseRequested    Cause = iota + 1 // a client invalidated it
	CauseExpired                       // it outlived its lifetime
	CauseDisconnected                  // its session did not reconnect in time
	CauseSettled                       // it was still open when it was settled
	CauseLongAborted                   // it was long, and was aborted
	CauseUnaccounted                   // a crash left it unaccounted for
)

func (c Cause) String() string {
	return nameOf(c, "none", "on request", "expired", "disconnected", "settled", "long and aborted", "unaccounted after a crash")
}

func nameOf[T ~uint8](value T, names ...string) string {
	if int(value) < len(names) {
		return names[value]
	}
	return fmt.Sprint(uint8(value))
}

// A Status is the server's answer about one transaction.
type Status struct {
	State State
	CSN   uint64 // the commit number, if it is committed
	Cause Cause  // if it is invalid
}

// Outcome returns [Committed] or [NotCommitted] if that is final, and otherwise [Unknown]. A recorded batch counts as committed.
func (s Status) Outcome() Outcome {
	switch s.State {
	case StateCommitted, StateRecorded:
		return Committed
	case StateRefused, StateAborted, StateInvalid:
		return NotCommitted
	}
	return Unknown
}

func (s Status) String() string {
	switch s.State {
	case StateCommitted:
		return fmt.Sprintf("committed as %d", s.CSN)
	case StateInvalid:
		return fmt.Sprintf("invalid (%v)", s.Cause)
	}
	return s.State.String()
}
