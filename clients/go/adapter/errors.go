package main

import (
	"context"
	"errors"
	"strconv"
	"strings"

	"seriatim.example/seriatim"
)

// kinds is searched in order: an unknown outcome can also match a cancelled context.
var kinds = []struct {
	err  error
	name string
}{
	{errFailed, "failed"},
	{seriatim.ErrUnknownOutcome, "unknown-outcome"},
	{seriatim.ErrConflict, "conflict"},
	{seriatim.ErrTooOld, "too-old"},
	{seriatim.ErrSnapshotTooOld, "snapshot-too-old"},
	{seriatim.ErrLost, "lost"},
	{seriatim.ErrStore, "store"},
	{seriatim.ErrForbidden, "forbidden"},
	{seriatim.ErrUnsupported, "unsupported"},
	{seriatim.ErrAlreadyCommitted, "already-committed"},
	{seriatim.ErrIdempotencyKeyReused, "idempotency-key-reused"},
	{seriatim.ErrConditionFailed, "condition-failed"},
	{seriatim.ErrFeed, "feed"},
	{seriatim.ErrHeld, "held"},
	{seriatim.ErrExpired, "expired"},
	{seriatim.ErrNotInProgress, "not-in-progress"},
	{seriatim.ErrBeginRefused, "begin-refused"},
	{seriatim.ErrCommitRefused, "commit-refused"},
	{seriatim.ErrStoreRefused, "store-refused"},
	{seriatim.ErrUnavailable, "unavailable"},
	{seriatim.ErrClosed, "unavailable"},
	{seriatim.ErrUntrusted, "untrusted"},
	{seriatim.ErrUnauthorized, "unauthorized"},
	{seriatim.ErrWrongStore, "wrong-store"},
	{seriatim.ErrWentBack, "went-back"},
	{seriatim.ErrProtocol, "protocol"},
	{seriatim.ErrInvalidArgument, "invalid-argument"},
	{context.Canceled, "cancelled"},
}

func describe(err error, op string) object {
	described := object{"kind": "other", "message": err.Error(), "retryable": seriatim.IsRetryable(err)}
	if op == "commit" || op == "record" || op == "run" || op == "table_run" {
		described["outcome"] = strings.ReplaceAll(seriatim.OutcomeOf(err).String(), " ", "-")
	}
	if limit := seriatim.LimitOf(err); limit != seriatim.LimitNone {
		described["limit"] = limit.String()
	}
	var (
		repeated *seriatim.AlreadyCommittedError
		failed   *seriatim.ConditionError
		conflict *seriatim.ConflictError
		inTable  *seriatim.TableConflictError
		feed     *seriatim.FeedError
		ended    *seriatim.NotInProgressError
		unknown  *seriatim.UnknownOutcomeError
		refusal  *seriatim.ServerError
	)
	switch {
	case errors.As(err, &conflict):
		described["key"], described["label"] = nameOfKey(conflict.Key), conflict.Label
		described["winner"], described["csn"] = number(conflict.Winner), number(conflict.CSN)
		if errors.As(err, &inTable) {
			described["table"], described["key"], described["range"] = inTable.Table, textOf([]byte(conflict.Key)), inTable.Range
		}
	case errors.As(err, &feed):
		described["reason"], described["position"] = feed.Reason.String(), feed.Position
	case errors.As(err, &repeated):
		described["result"] = textOf(repeated.Result)
	case errors.As(err, &failed):
		described["condition"], described["table"], described["key"] = failed.Condition.String(), failed.Table, textOf([]byte(failed.Key))
		described["exists"], described["found"], described["counter"] = failed.Exists, nil, nil
		if failed.Found != nil {
			described["found"] = textOf(failed.Found)
		}
		if counter, ok := failed.Counter(); ok {
			described["counter"] = strconv.FormatInt(counter, 10)
		}
	case errors.As(err, &ended):
		described["status"] = ended.Status.State.String()
	case errors.As(err, &unknown):
		described["pointer"] = number(unknown.ID)
	case errors.As(err, &refusal):
		described["kind"], described["code"] = "server", refusal.Code
	}
	for _, kind := range kinds {
		if errors.Is(err, kind.err) {
			described["kind"] = kind.name
			break
		}
	}
	return described
}
