package seriatim

import (
	"math/rand/v2"
	"slices"
	"testing"
	"time"
)

// delta encodes the chunks that hold these pointers, with the pointers that are in the set.
func delta(pointers []uint64, in func(uint64) bool) *decoder {
	slices.Sort(pointers)
	var b []byte
	for i, pointer := range pointers {
		number := pointer >> 8
		if i == 0 {
			b = appendVarint(b, (1+number<<1)<<2|3)
		} else if distance := number - pointers[i-1]>>8; distance > 0 {
			b = appendVarint(b, distance<<2|3)
		} else {
			continue
		}
		var chunk [32]byte
		for at := range uint64(256) {
			chunk[at/8] |= bit(in(number<<8+at), 1<<(at%8))
		}
		b = append(b, chunk[:]...)
	}
	return &decoder{rest: append(b, 0)}
}

func setOf(pointer uint64) pointerSet {
	return pointerSet{}.changed(delta([]uint64{pointer}, func(p uint64) bool { return p == pointer }), 0)
}

func TestDeltasLeaveTheirBasesUnchanged(t *testing.T) {
	const step, slots = 100, 300
	random := rand.New(rand.NewPCG(1, 0))
	sets, models := []pointerSet{{}}, [][slots]bool{{}}
	for len(sets) < 300 {
		base := max(0, len(sets)-1-random.IntN(3))
		model, touched := models[base], []uint64(nil)
		for n := random.IntN(12); n > 0; n-- {
			slot := random.IntN(slots)
			model[slot], touched = random.IntN(3) == 0, append(touched, uint64(slot*step))
		}
		d := delta(touched, func(p uint64) bool { return p%step == 0 && p/step < slots && model[p/step] })
		sets, models = append(sets, sets[base].changed(d, 0)), append(models, model)
		check(t, d.end())
	}
	for i, set := range sets {
		var got [slots]bool
		var digest uint64
		for slot := range got {
			if got[slot] = set.contains(uint64(slot * step)); got[slot] {
				digest ^= mix(uint64(slot * step))
			}
		}
		equal(t, got == models[i] && digest == set.digest, true)
	}
}

func TestASmallDeltaCopiesLittleOfALargeSet(t *testing.T) {
	b := []byte{1<<2 | 1, 7}
	for range 100_000 {
		b = append(b, 1<<2|1, 7)
	}
	large := pointerSet{}.changed(&decoder{rest: append(b, 0)}, 0)
	small := delta([]uint64{50_000 << 8}, func(uint64) bool { return true }).rest
	equal(t, large.contains(99_999<<8+7), true)
	equal(t, testing.AllocsPerRun(1, func() { large.changed(&decoder{rest: small}, 0) }) < 50, true)
}

func TestVisibility(t *testing.T) {
	s := Snapshot{view: &view{readPointer: 1000, inProgress: setOf(998), invalid: setOf(5), unaccounted: []interval{{10, 20}, {30, 31}}}}
	for version, want := range map[uint64]bool{4: true, 5: false, 9: true, 10: false, 19: false, 20: true, 30: false, 31: true} {
		equal(t, []bool{must(s.IsVisible(version)), !s.IsInvalid(version)}, []bool{want, want})
	}
	equal(t, []bool{must(s.IsVisible(998)), must(s.IsVisible(1000)), must(s.IsVisible(1001))}, []bool{false, true, false})
	s.expires = time.Now().Add(-time.Second)
	is(t, errOf(s.IsVisible(4)), ErrSnapshotTooOld)
}

func TestAMismatchDropsTheBasesOfRequestsInFlight(t *testing.T) {
	s := session{latest: knowledge{base: &view{number: 41}}}
	before := s.known()
	is(t, errOf(s.readView(&decoder{rest: []byte{0, 40}}, before)), errMismatch)
	is(t, errOf(s.readView(&decoder{rest: []byte{0, 41}}, before)), errMismatch)
	equal(t, s.known().base, nil)
}
