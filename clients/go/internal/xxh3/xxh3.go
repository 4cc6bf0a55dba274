// Package xxh3 computes XXH3-64 with seed 0, after the specification of xxHash.
package xxh3

import "math/bits"

const secret = "" +
	"\xb8\xfe\x6c\x39\x23\xa4\x4b\xbe\x7c\x01\x81\x2c\xf7\x21\xad\x1c\xde\xd4\x6d\xe9\x83\x90\x97\xdb" +
	"\x72\x40\xa4\xa4\xb7\xb3\x67\x1f\xcb\x79\xe6\x4e\xcc\xc0\xe5\x78\x82\x5a\xd0\x7d\xcc\xff\x72\x21" +
	"\xb8\x08\x46\x74\xf7\x43\x24\x8e\xe0\x35\x90\xe6\x81\x3a\x26\x4c\x3c\x28\x52\xbb\x91\xc3\x00\xcb" +
	"\x88\xd0\x65\x8b\x1b\x53\x2e\xa3\x71\x64\x48\x97\xa2\x0d\xf9\x4e\x38\x19\xef\x46\xa9\xde\xac\xd8" +
	"\xa8\xfa\x76\x3f\xe3\x9c\x34\x3f\xf9\xdc\xbb\xc7\xc7\x0b\x4f\x1d\x8a\x51\xe0\x4b\xcd\xb4\x59\x31" +
	"\xc8\x9f\x7e\xc9\xd9\x78\x73\x64\xea\xc5\xac\x83\x34\xd3\xeb\xc3\xc5\x81\xa0\xff\xfa\x13\x63\xeb" +
	"\x17\x0d\xdd\x51\xb7\xf0\xda\x49\xd3\x16\x55\x26\x29\xd4\x68\x9e\x2b\x16\xbe\x58\x7d\x47\xa1\xfc" +
	"\x8f\xf8\xb8\xd1\x7a\xd0\x31\xce\x45\xcb\x3a\x8f\x95\x16\x04\x28\xaf\xd7\xfb\xca\xbb\x4b\x40\x7e"

const (
	prime32a, prime32b, prime32c = 0x9e3779b1, 0x85ebca77, 0xc2b2ae3d
	prime64a, prime64b, prime64c = 0x9e3779b185ebca87, 0xc2b2ae3d27d4eb4f, 0x165667b19e3779f9
	prime64d, prime64e           = 0x85ebca77c2b2ae63, 0x27d4eb2f165667c5

	stripeBytes     = 64
	stripesPerBlock = (len(secret) - stripeBytes) / 8
)

// Sum returns the hash of the bytes of s.
func Sum(s string) uint64 {
	switch {
	case len(s) <= 16:
		return upTo16(s)
	case len(s) <= 128:
		return upTo128(s)
	case len(s) <= 240:
		return upTo240(s)
	}
	return long(s)
}

func upTo16(s string) uint64 {
	n := len(s)
	switch {
	case n > 8:
		low := u64(s, 0) ^ u64(secret, 24) ^ u64(secret, 32)
		high := u64(s, n-8) ^ u64(secret, 40) ^ u64(secret, 48)
		return avalanche(uint64(n) + bits.ReverseBytes64(low) + high + fold(low, high))
	case n > 3:
		h := (u32(s, n-4) + u32(s, 0)<<32) ^ u64(secret, 8) ^ u64(secret, 16)
		h ^= bits.RotateLeft64(h, 49) ^ bits.RotateLeft64(h, 24)
		h *= 0x9fb21c651e98df25
		h ^= h>>35 + uint64(n)
		h *= 0x9fb21c651e98df25
		return h ^ h>>28
	case n > 0:
		h := uint64(s[0])<<16 | uint64(s[n>>1])<<24 | uint64(s[n-1]) | uint64(n)<<8
		return avalanche64(h ^ u32(secret, 0) ^ u32(secret, 4))
	}
	return avalanche64(u64(secret, 56) ^ u64(secret, 64))
}

func upTo128(s string) uint64 {
	h := uint64(len(s)) * prime64a
	for i := 0; i <= (len(s)-1)/32; i++ {
		h += mix(s, 16*i, 32*i) + mix(s, len(s)-16*(i+1), 32*i+16)
	}
	return avalanche(h)
}

func upTo240(s string) uint64 {
	h := uint64(len(s)) * prime64a
	for at := 0; at < 128; at += 16 {
		h += mix(s, at, at)
	}
	h = avalanche(h)
	for at := 128; at+16 <= len(s); at += 16 {
		h += mix(s, at, at-128+3)
	}
	return avalanche(h + mix(s, len(s)-16, 136-17))
}

func long(s string) uint64 {
	lanes := [8]uint64{prime32c, prime64a, prime64b, prime64c, prime64d, prime32b, prime64e, prime32a}
	for stripe := 0; stripe < (len(s)-1)/stripeBytes; stripe++ {
		accumulate(&lanes, s[stripeBytes*stripe:], secret[8*(stripe%stripesPerBlock):])
		if (stripe+1)%stripesPerBlock == 0 {
			for i, lane := range lanes {
				lanes[i] = (lane ^ lane>>47 ^ u64(secret, len(secret)-stripeBytes+8*i)) * prime32a
			}
		}
	}
	accumulate(&lanes, s[len(s)-stripeBytes:], secret[len(secret)-stripeBytes-7:])
	h := uint64(len(s)) * prime64a
	for i := 0; i < 8; i += 2 {
		h += fold(lanes[i]^u64(secret, 11+8*i), lanes[i+1]^u64(secret, 19+8*i))
	}
	return avalanche(h)
}

func accumulate(lanes *[8]uint64, stripe, keys string) {
	for i := range lanes {
		value := u64(stripe, 8*i)
		keyed := value ^ u64(keys, 8*i)
		lanes[i^1] += value
		lanes[i] += (keyed & 0xffffffff) * (keyed >> 32)
	}
}

func mix(s string, at, secretAt int) uint64 {
	return fold(u64(s, at)^u64(secret, secretAt), u64(s, at+8)^u64(secret, secretAt+8))
}

func fold(a, b uint64) uint64 {
	high, low := bits.Mul64(a, b)
	return high ^ low
}

func avalanche(h uint64) uint64 {
	h = (h ^ h>>37) * 0x165667919e3779f9
	return h ^ h>>32
}

// avalanche64 is the last step of XXH64, which the shortest inputs use.
func avalanche64(h uint64) uint64 {
	h = (h ^ h>>33) * prime64b
	h = (h ^ h>>29) * prime64c
	return h ^ h>>32
}

func u32(s string, at int) uint64 {
	s = s[at : at+4]
	return uint64(uint32(s[0]) | uint32(s[1])<<8 | uint32(s[2])<<16 | uint32(s[3])<<24)
}

func u64(s string, at int) uint64 { return u32(s, at) | u32(s, at+4)<<32 }
