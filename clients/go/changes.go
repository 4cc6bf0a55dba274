package seriatim

import "seriatim.example/seriatim/internal/xxh3"

// ChangeID returns the hash that stands for a key on the server: the XXH3-64 of its bytes.
func ChangeID(key string) uint64 { return xxh3.Sum(key) }

// addsID returns the change ID that stands for the adds to a counter.
func addsID(counter uint64) uint64 {
	var b [9]byte
	return xxh3.Sum(string(append(appendU64(b[:0], counter), '+')))
}

// A use is a set of ways in which a transaction has declared a key.
type use uint8

const (
	useWrite use = 1 << iota
	useRead
	useMark
	useAdd
	useCheckAdds
)

type change struct {
	id  uint64
	key string
	use use
}

// lists returns the lists of a commit that hold the key's own ID, and those that hold the ID of its adds.
func (c change) lists() (own, adds use) {
	own = c.use & (useWrite | useRead | useMark)
	if c.use&useAdd != 0 {
		own, adds = own|useRead, useMark
	}
	if c.use&useCheckAdds != 0 || c.use&useAdd != 0 && c.use&(useWrite|useRead) != 0 {
		adds |= useRead
	}
	return own, adds
}

// A changeSet holds each declared key once, in order.
type changeSet struct {
	all   []change
	index map[uint64]int // only for sets that are too large to scan
}

const scanMax = 16

func (s *changeSet) find(id uint64) (int, bool) {
	if s.index != nil {
		i, ok := s.index[id]
		return i, ok
	}
	for i := range s.all {
		if s.all[i].id == id {
			return i, true
		}
	}
	return 0, false
}

func (s *changeSet) declare(key string, how use) {
	id := ChangeID(key)
	if i, ok := s.find(id); ok {
		s.all[i].use |= how
		return
	}
	s.all = append(s.all, change{id, key, how})
	if s.index == nil && len(s.all) > scanMax {
		s.index = map[uint64]int{}
	}
	for i := len(s.index); s.index != nil && i < len(s.all); i++ {
		s.index[s.all[i].id] = i
	}
}

// lookUp returns the key behind a change ID, and the lists of the commit that hold the ID.
func (s *changeSet) lookUp(id uint64) (key string, lists use) {
	for _, c := range s.all {
		if own, adds := c.lists(); own != 0 && c.id == id {
			return c.key, own
		} else if adds != 0 && addsID(c.id) == id {
			return c.key, adds
		}
	}
	return "", 0
}

// contendsFor reports whether two such transactions conflict over this ID. Plain adds must not wait for each other.
func (s *changeSet) contendsFor(id uint64) bool {
	_, lists := s.lookUp(id)
	return lists&useWrite != 0 || lists&(useRead|useMark) == useRead|useMark
}

// onlyReads reports whether the set reads this ID or its adds, and two such transactions conflict over neither.
func (s *changeSet) onlyReads(id uint64) bool {
	_, own := s.lookUp(id)
	_, adds := s.lookUp(addsID(id))
	return (own|adds)&useRead != 0 && !s.contendsFor(id) && !s.contendsFor(addsID(id))
}

// commitItem encodes the commit of this set.
func (s *changeSet) commitItem(pointer uint64, checkpoints int) []byte {
	order := [...]use{useWrite, useRead, useMark}
	var counts [len(order)]uint64
	for _, c := range s.all {
		own, adds := c.lists()
		for i, list := range order {
			counts[i] += uint64(bit(own&list != 0, 1) + bit(adds&list != 0, 1))
		}
	}
	b := appendU64(make([]byte, 0, 24+8*(counts[0]+counts[1]+counts[2])), pointer)
	b = append(b, bit(counts[1] > 0, 1)|bit(counts[2] > 0, 2)|bit(checkpoints > 0, 4))
	if checkpoints > 0 {
		b = appendVarint(b, uint64(checkpoints))
	}
	for i, count := range counts {
		if i == 0 || count > 0 {
			b = appendVarint(b, count)
		}
	}
	for _, list := range order {
		for _, c := range s.all {
			own, adds := c.lists()
			if own&list != 0 {
				b = appendU64(b, c.id)
			}
			if adds&list != 0 {
				b = appendU64(b, addsID(c.id))
			}
		}
	}
	return b
}
