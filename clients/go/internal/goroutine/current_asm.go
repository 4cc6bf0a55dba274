//go:build amd64 || arm64

package goroutine

// Current returns the caller's ID. That is the address of the runtime's descriptor of the goroutine, which never moves. The descriptor
// is not read, so its layout may change between releases of Go.
func Current() ID
