// Package goroutine tells goroutines apart, for which the standard library has no call.
package goroutine

import "runtime"

// An ID is the same throughout a goroutine's life, and differs from that of every other living goroutine. A later goroutine may reuse it.
type ID uint64

// Number returns the caller's number, which is never 0 and never reused. Go shows it only in a stack trace, and that takes microseconds.
func Number() (number uint64) {
	var trace [32]byte
	runtime.Stack(trace[:], false)
	for _, digit := range trace[len("goroutine "):] {
		if digit < '0' || digit > '9' {
			break
		}
		number = number*10 + uint64(digit-'0')
	}
	return number
}
