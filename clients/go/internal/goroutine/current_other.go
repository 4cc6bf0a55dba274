//go:build !amd64 && !arm64

package goroutine

// Current returns the caller's ID.
func Current() ID { return ID(Number()) }
