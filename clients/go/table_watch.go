package seriatim

import (
	"bytes"
	"context"
	"math"
	"time"
)

// Forever is a wait that only its context ends.
const Forever time.Duration = math.MaxInt64

// WaitForChange returns the value of a key as soon as it differs from seen, or the unchanged value after wait, which may be [Forever].
// As in [DB.Get], nil stands for an absent key. A value that changes and changes back may go unnoticed.
func (db *DB) WaitForChange(ctx context.Context, table, key string, seen []byte, wait time.Duration) ([]byte, error) {
	if wait < 0 {
		return nil, errorf(ErrInvalidArgument, "the wait is negative")
	} else if err := checkKeys(table, key); err != nil {
		return nil, err
	} else if err := db.refuseNested(ctx, "WaitForChange", false); err != nil {
		return nil, err
	}
	watched := append(appendText(appendText(nil, table), key), bit(seen != nil, 1))
	if seen != nil {
		watched = appendText(watched, seen)
	}
	var f Follower
	f.filter, _ = new(feedFilter).encode()
	for start := time.Now(); ; {
		var value []byte
		call, timeLeft := db.client.newWaitingCall(ctx, min(max(wait-time.Since(start), 0), pollWaitMax))
		fields := func() []byte { return append(watched, timeLeft()...) }
		if err := f.ask(&call, &place{}, followWatch, fields, func(d *decoder) { value = d.optionalBytes() }); err != nil {
			return nil, err
		}
		if (value == nil) != (seen == nil) || !bytes.Equal(value, seen) || time.Since(start) >= wait {
			return value, nil
		}
	}
}
