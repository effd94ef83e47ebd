package program

import "testing"

func TestLimitedOutputKeepsTheEnd(t *testing.T) {
	o := NewLimitedOutput(4)
	o.Write([]byte("abc"))
	o.Write([]byte("defg"))
	if o.Len() != 7 || o.String() != "defg" || o.since(5) != "fg" {
		t.Errorf("got Len %d, String %q, since(5) %q; want 7, defg, fg", o.Len(), o.String(), o.since(5))
	}
}
