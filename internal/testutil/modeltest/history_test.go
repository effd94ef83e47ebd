package modeltest

import (
	"errors"
	"testing"
)

// The model in this test fails at the second step whose first byte is odd.
func TestFailingHistoryIsShrunkToMinimalSteps(t *testing.T) {
	play := func(_ *testing.T, h *History) error {
		odd := 0
		for s, ok := h.Next(); ok; s, ok = h.Next() {
			h.Logf("%d", s[0]%2)
			if odd += int(s[0] % 2); odd == 2 {
				return errors.New("two")
			}
		}
		return nil
	}
	steps, log, err := shrink(t, play, random(7, 300), errors.New("it fails"))
	if len(steps) != 2 || log != "1\n1" || err == nil || err.Error() != "two" {
		t.Errorf("%d steps are left:\n%s\n%v", len(steps), log, err)
	}
}

func TestFuzzInputIsDecodedAsSteps(t *testing.T) {
	h := Of([]byte{1, 2, 3, 4, 5}, 9)
	first, _ := h.Next()
	last, _ := h.Next()
	if _, more := h.Next(); first != (Step{1, 2, 3, 4}) || last != (Step{5}) || more {
		t.Errorf("got %v, %v, more: %v", first, last, more)
	}
}
