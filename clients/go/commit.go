package seriatim

import (
	"context"
	"errors"
)

// Commit flushes the participants and commits. When it returns nil, the commit is durable.
//
// If a reply is lost, Commit sends the commit again; the server decides it only once. If the context ends or the client is closed
// while the commit may have been sent, the error is an [UnknownOutcomeError]. After any other error, call [Tx.Rollback].
func (tx *Tx) Commit(ctx context.Context) error { return tx.commit(ctx, nil) }

// commit records a batch instead if there are parts. Its steps are separate functions, so that their variables are not on the stack
// while the caller waits: see call.start.
func (tx *Tx) commit(ctx context.Context, parts []Part) error {
	if err := tx.acquire(); err != nil {
		return err
	}
	defer tx.busy.Unlock()
	if err := tx.startCommit(ctx, parts != nil); err != nil {
		return err
	}
	var d decision
	var q question
	d.start(ctx, tx.client)
	d.pointer = tx.pointer
	tx.encodeCommit(&q, parts)
	return tx.endCommit(&d, d.decide(&q))
}

// startCommit puts the transaction in doubt, unless it returns an error.
func (tx *Tx) startCommit(ctx context.Context, isRecord bool) error {
	tx.mu.Lock()
	if err := tx.notOpen(); err != nil {
		tx.mu.Unlock()
		return err
	}
	tx.recording, tx.writing, tx.shared = isRecord, false, false
	tx.forgetCaller()
	needsNoPreparing := !isRecord && len(tx.extras().participants) == 0 && !tx.checkpointUnsure
	if needsNoPreparing {
		tx.phase = phaseInDoubt
	}
	tx.mu.Unlock()
	if needsNoPreparing {
		return nil
	}
	if tx.recording && (len(tx.checkpoints) > 0 || tx.checkpointUnsure) {
		return errorf(ErrCommitRefused, "a transaction with checkpoints cannot be recorded: its later versions would hide the batch's")
	}
	return tx.prepare(ctx)
}

// encodeCommit fills in an empty question.
func (tx *Tx) encodeCommit(q *question, parts []Part) {
	q.op, q.body = opCommit, tx.changes.commitItem(tx.pointer, len(tx.checkpoints))
	if tx.recording {
		q.op, q.body = opRecord, appendParts(q.body, parts)
	} else if tx.chain != nil && !tx.options.hasQueue { // After a queued transaction, the next probably queues too.
		q.chains, q.options = tx.chain.isOpen(), tx.chain.options.beginOptions
	}
}

// endCommit moves the transaction to the phase that the result of the decision implies, and returns that result.
func (tx *Tx) endCommit(d *decision, err error) error {
	if d.spare.wasSent() {
		tx.chain.offer(d.spare, err == nil)
	}
	switch {
	case err == nil:
		tx.committed(d.ctx, d.csn)
	case staysOpen(err):
		tx.enter(phaseOpen, nil)
	default:
		if conflict, ok := err.(*ConflictError); ok {
			conflict.Key, _ = tx.changes.lookUp(conflict.ChangeID)
		}
		tx.refuse(err)
	}
	return err
}

// prepare flushes all participants, and then puts the transaction in doubt, which fixes them and the change set.
func (tx *Tx) prepare(ctx context.Context) (err error) {
	for flushed := 0; ; {
		if flushed, err = tx.flush(ctx, flushed, tx.recording); err != nil {
			return err
		}
		if tx.checkpointUnsure { // The commit must state the server's count.
			if err = tx.checkpoint(ctx); err != nil {
				return err
			}
		}
		tx.mu.Lock()
		ready := tx.phase == phaseOpen && flushed == len(tx.extras().participants) // Another goroutine may have changed either.
		if ready {
			tx.phase, tx.writing = phaseInDoubt, false
		}
		tx.mu.Unlock()
		if ready {
			return nil
		}
	}
}

// staysOpen reports whether the request that failed with err had no effect, so that it may be tried again.
func staysOpen(err error) bool {
	if OutcomeOf(err) != NotCommitted {
		return false
	}
	return isTransient(err) || errors.Is(err, ErrCommitRefused) || errors.Is(err, ErrUnavailable) || errors.Is(err, context.Canceled)
}

// refuse notes the error that ended the attempt to commit. Only one that rules out a commit allows a rollback.
func (tx *Tx) refuse(err error) {
	tx.mu.Lock()
	defer tx.mu.Unlock()
	switch OutcomeOf(err) {
	case NotCommitted:
		tx.phase, tx.ownExtras().why = phaseFailed, err
	case Unknown:
		tx.phase, tx.ownExtras().why = phaseInDoubt, err
		tx.release() // Settling would end it as the grace period does.
	case Committed: // by another holder of its pointer
		tx.phase = phaseCommitted
		tx.release()
		if ended, ok := err.(*NotInProgressError); ok {
			tx.csn = ended.Status.CSN
		}
	}
}

// Settle resolves a commit whose outcome is unknown, and returns the outcome. [NotCommitted] is final: the transaction can no
// longer commit, and [Tx.Rollback] can undo the writes. Unless a commit is in doubt, Settle sends nothing.
func (tx *Tx) Settle(ctx context.Context) (Outcome, error) {
	if err := tx.acquire(); errors.Is(err, ErrTxDone) {
		return OutcomeOf(err), nil
	} else if err != nil {
		return Unknown, err
	}
	defer tx.busy.Unlock()
	if phase, _ := tx.ruleOutCommit(errEnded); phase != phaseInDoubt {
		return tx.Outcome(), nil
	}
	decision := decision{call: tx.client.newCall(ctx), pointer: tx.pointer}
	err := decision.resolve(Status{State: StateDeciding})
	if err == nil {
		tx.committed(ctx, decision.csn)
		return Committed, nil
	}
	tx.refuse(err)
	if OutcomeOf(err) == Unknown {
		return Unknown, err
	}
	return NotCommitted, nil
}

// A decision is the call that gets the outcome of a commit or a record.
type decision struct {
	call
	pointer uint64
	inDoubt bool // an earlier attempt may have been executed
	csn     uint64
	spare   ticket // the begin that was sent with the first attempt, if any
}

func (d *decision) decide(q *question) error {
	for {
		req, err := d.attempt(q)
		if q.chains { // Only the first attempt begins a transaction.
			d.spare, q.chains = req.spare(), false
		}
		q.alone = true // A server that denies several commits may still take one.
		if err == nil {
			if err = d.read(req); !isTransient(err) {
				return d.conclude(q.op, err)
			}
		} else if refusal, ok := err.(*ServerError); !ok {
			d.inDoubt = d.inDoubt || req.wasSent()
		} else if refusal.transient() {
			// A member that is not the leader has not executed the request.
			d.inDoubt = d.inDoubt || req.wasSent() && refusal.closes && refusal.Code != codeNotLeader
		} else if d.inDoubt { // This error says nothing about the earlier attempt.
			return d.resolve(Status{State: StateDeciding})
		}
		if err = d.retry(err); err != nil && d.inDoubt {
			return d.unknown(err)
		} else if err != nil {
			return err
		}
	}
}

// read returns the server's answer to an attempt.
func (d *decision) read(t ticket) error {
	if t.op == opCommit {
		outcome := t.outcome()
		d.csn = outcome.csn
		return outcome.err
	}
	body := decoder{rest: t.reply}
	err := body.outcome(d.pointer)
	if err == nil {
		if version := body.u64(); version != d.pointer {
			body.fail("batch %d has the version %d", d.pointer, version)
		}
		body.varint() // The recording client may go on after its lease.
	} else {
		body.u8()
	}
	return body.endWith(err)
}

// conclude turns the server's answer into the result of the call.
func (d *decision) conclude(op opcode, answer error) error {
	if answer == nil {
		d.client.session.sawCommit(d.csn)
		return nil
	}
	if errors.Is(answer, ErrProtocol) {
		return d.unknown(answer)
	}
	ended, ok := answer.(*NotInProgressError)
	switch {
	// A committed record is a success only if these writes were sent before.
	case ok && (d.inDoubt || op == opCommit && ended.Status.State == StateCommitted):
		return d.resolve(ended.Status)
	case d.inDoubt && errors.Is(answer, ErrCommitRefused):
		// The transaction is still open, and a server with other limits could accept the first request.
		return d.resolve(Status{State: StateOpen})
	}
	return answer
}

// resolve ends a doubt with the transaction's status, which it first makes final.
func (d *decision) resolve(status Status) (err error) {
	if status.State == StateOpen || status.State == StateDeciding {
		if status, err = statusIn(d.ask(opSettle, appendU64(nil, d.pointer))); err != nil {
			return d.unknown(err)
		}
	}
	switch status.Outcome() {
	case Committed:
		d.csn = status.CSN
		d.client.session.sawCommit(d.csn)
		return nil
	case NotCommitted:
		return &NotInProgressError{Status: status}
	}
	return d.unknown(errors.New("the server says that it is " + status.String()))
}

func (d *decision) unknown(cause error) error {
	return &UnknownOutcomeError{ID: d.pointer, cause: cause}
}
