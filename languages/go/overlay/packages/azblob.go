// Allocates transfer buffers on the heap, because WASI has no memory mappings.

package shared

type Mmb []byte

func NewMMB(size int64) (Mmb, error) { return make(Mmb, size), nil }
func (buffer *Mmb) Delete()          { *buffer = nil }
