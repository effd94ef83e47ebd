// Package fuzzrand lets a fuzzer control the choices of a test. [Source] is a rand.Source backed by
// the fuzz input, for tests that use a random generator. [Script] returns the input bytes directly.
// Only tests import this package.
//
// Neither type is safe for concurrent use.
package fuzzrand

import (
	"encoding/binary"
	"math/rand/v2"
)

// A Source is a rand.Source backed by fuzz input. Each draw consumes one byte and repeats it in all
// eight bytes of the result. When the input is exhausted, a generator with a fixed seed takes over.
type Source struct {
	left []byte
	rest *rand.PCG
}

// Of returns a Source that reads at most limit bytes of b.
func Of(b []byte, limit int) *Source {
	return &Source{b[:min(len(b), limit)], rand.NewPCG(1, 1)}
}

// Uint64 implements rand.Source.
func (s *Source) Uint64() uint64 {
	if len(s.left) == 0 {
		return s.rest.Uint64()
	}
	b := uint64(s.left[0])
	s.left = s.left[1:]
	return b * 0x0101010101010101
}

// Left reports whether any input bytes remain.
func (s *Source) Left() bool { return len(s.left) > 0 }

// A Script reads values from fuzz input.
type Script struct{ left []byte }

// ScriptOf returns a Script that reads at most limit bytes of b.
func ScriptOf(b []byte, limit int) *Script { return &Script{b[:min(len(b), limit)]} }

// Left reports whether any input bytes remain.
func (s *Script) Left() bool { return len(s.left) > 0 }

// Next returns the next byte, or 0 if the input is exhausted.
func (s *Script) Next() byte {
	if len(s.left) == 0 {
		return 0
	}
	b := s.left[0]
	s.left = s.left[1:]
	return b
}

// Bytes returns the next n bytes, or fewer at the end of the input.
func (s *Script) Bytes(n int) []byte {
	n = min(n, len(s.left))
	b := s.left[:n]
	s.left = s.left[n:]
	return b
}

// Varint reads a number in the format of binary.AppendVarint. It returns 0 if the input is
// exhausted. If the encoding is invalid, it skips one byte and returns 0.
func (s *Script) Varint() int64 {
	v, n := binary.Varint(s.left)
	if n <= 0 {
		n, v = min(1, len(s.left)), 0
	}
	s.left = s.left[n:]
	return v
}
