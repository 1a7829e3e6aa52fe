// Runs the multiplication that dominates RSA on the host.

package bigmod

import "unsafe"

//go:wasmimport coracle_math montgomery_multiply
//go:noescape
func montgomeryMultiply(product, a, b, modulus unsafe.Pointer, words uint32, inverse uint64, carry *uint32) uint32

func (x *Nat) montgomeryMul(a, b *Nat, m *Modulus) *Nat {
	words := len(m.nat.limbs)
	address := func(n *Nat) unsafe.Pointer { return unsafe.Pointer(&n.limbs[:words][0]) }
	var carry uint32
	// The host cannot resize the receiver, and rejects very long numbers.
	if len(x.limbs) != words ||
		montgomeryMultiply(address(x), address(a), address(b), address(m.nat), uint32(words), uint64(m.m0inv), &carry) != 0 {
		return x.montgomeryMulOriginal(a, b, m)
	}
	x.maybeSubtractModulus(choice(carry), m)
	return x
}
