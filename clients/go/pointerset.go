package seriatim

import (
	"math/bits"
	"sync/atomic"
)

const golden = 0x9e3779b97f4a7c15

// mix is the finaliser of SplitMix64.
func mix(x uint64) uint64 {
	x += golden
	x = (x ^ x>>30) * 0xbf58476d1ce4e5b9
	x = (x ^ x>>27) * 0x94d049bb133111eb
	return x ^ x>>31
}

// A bitmap covers 256 consecutive pointers.
type bitmap [4]uint64

// A pointerSet is immutable. It is a treap of bitmaps, so a changed copy shares all nodes but the paths to its changes.
type pointerSet struct {
	root   *chunk
	digest uint64
}

type chunk struct {
	number      uint64 // the key; mix(number) is the priority
	bits        bitmap
	left, right *chunk
	maker       edit
}

// An edit is one application of a delta. It changes its own nodes in place, since no reader has them yet.
type edit uint64

var edits atomic.Uint64

func (s pointerSet) bitmap(number uint64) bitmap {
	for at := s.root; at != nil; {
		switch {
		case number < at.number:
			at = at.left
		case number > at.number:
			at = at.right
		default:
			return at.bits
		}
	}
	return bitmap{}
}

func (s pointerSet) contains(pointer uint64) bool {
	return s.bitmap(pointer >> 8)[pointer>>6&3]>>(pointer&63)&1 != 0
}

// changed returns the set after the list of chunks that d reads. near is the chunk of the read pointer.
func (s pointerSet) changed(d *decoder, near uint64) pointerSet {
	e := edit(edits.Add(1))
	d.chunks(near, func(number uint64, now bitmap) {
		for i, before := range s.bitmap(number) {
			for differ := before ^ now[i]; differ != 0; differ &= differ - 1 {
				s.digest ^= mix(number<<8 + uint64(64*i+bits.TrailingZeros64(differ)))
			}
		}
		s.root = e.put(s.root, number, now)
	})
	return s
}

func (d *decoder) chunks(near uint64, visit func(number uint64, now bitmap)) {
	number := near
	for first, header := true, d.varint(); header != 0; first, header = false, d.varint() {
		distance := header >> 2
		if first {
			number += unzigzag(distance - 1)
		} else {
			number += distance
		}
		if distance == 0 || number>>56 != 0 {
			d.fail("a snapshot has a repeated or impossible chunk")
			return
		}
		visit(number, d.bitmap(header&3))
	}
}

func (d *decoder) bitmap(form uint64) (b bitmap) {
	switch form {
	case 1:
		index := d.u8()
		b[index>>6] = 1 << (index & 63)
	case 2:
		for present := d.u32(); present != 0; present &= present - 1 {
			index := bits.TrailingZeros32(present)
			b[index>>3] |= uint64(d.u8()) << (index & 7 * 8)
		}
	case 3:
		for i := range b {
			b[i] = d.u64()
		}
	}
	return b
}

func (e edit) own(c *chunk) *chunk {
	if c.maker == e {
		return c
	}
	owned := *c
	owned.maker = e
	return &owned
}

// put sets one bitmap, or removes it if it is empty. Only a new node can outrank its parent, so rotations touch owned nodes.
func (e edit) put(at *chunk, number uint64, b bitmap) *chunk {
	switch empty := b == (bitmap{}); {
	case at == nil && empty:
		return nil
	case at == nil:
		return &chunk{number: number, bits: b, maker: e}
	case at.number == number && empty:
		return e.join(at.left, at.right)
	}
	at = e.own(at)
	switch {
	case number == at.number:
		at.bits = b
	case number < at.number:
		at.left = e.put(at.left, number, b)
		if top := at.left; outranks(top, at) {
			at.left, top.right = top.right, at
			return top
		}
	default:
		at.right = e.put(at.right, number, b)
		if top := at.right; outranks(top, at) {
			at.right, top.left = top.left, at
			return top
		}
	}
	return at
}

func (e edit) join(low, high *chunk) *chunk {
	switch {
	case low == nil:
		return high
	case high == nil:
		return low
	case outranks(low, high):
		low = e.own(low)
		low.right = e.join(low.right, high)
		return low
	}
	high = e.own(high)
	high.left = e.join(low, high.left)
	return high
}

func outranks(a, b *chunk) bool { return a != nil && mix(a.number) > mix(b.number) }
