package seriatim

import (
	"context"
	"time"
)

// ServerState is a server's identity and counters.
type ServerState struct {
	SequencerID SequencerID
	Boot        uint64 // identifies this run of the server
	Durable     bool   // whether acknowledged commits survive a restart
	Storage     string
	Version     string

	Uptime          time.Duration
	ServerTime      time.Time
	SequencerTime   time.Time
	SnapshotNumber  uint64
	ReadPointer     uint64
	CSN             uint64
	NextPointer     uint64
	WindowEnd       uint64
	VisibilityBound uint64
	Open            uint64 // transactions
	Invalid         uint64 // transactions
	Excluded        uint64 // pointers that a snapshot excludes
	Outcomes        uint64 // that the server remembers
	Connections     uint64
	DurableLSN      uint64
	Alarms          uint64 // a bitmask, as in the wire protocol
}

// State returns the state of the server to which the client is connected.
func (c *Client) State(ctx context.Context) (ServerState, error) {
	d, err := c.ask(ctx, opState, nil)
	if err != nil {
		return ServerState{}, err
	}
	var s ServerState
	copy(s.SequencerID[:], d.take(16))
	s.Boot, s.Durable, s.Storage, s.Version = d.u64(), d.u8()&1 != 0, d.text(), d.text()
	var uptime, serverTime, sequencerTime uint64
	numbers := []*uint64{
		&uptime, &serverTime, &sequencerTime, &s.SnapshotNumber, &s.ReadPointer, &s.CSN, &s.NextPointer, &s.WindowEnd,
		&s.VisibilityBound, &s.Open, &s.Invalid, &s.Excluded, &s.Outcomes, &s.Connections, &s.DurableLSN, &s.Alarms,
	}
	for i, count := uint64(0), d.varint(); i < count && d.err == nil; i++ {
		if number := d.varint(); i < uint64(len(numbers)) {
			*numbers[i] = number
		}
	}
	s.Uptime = time.Duration(uptime) * time.Millisecond
	s.ServerTime, s.SequencerTime = time.UnixMilli(int64(serverTime)), time.UnixMilli(int64(sequencerTime))
	return s, d.end()
}
