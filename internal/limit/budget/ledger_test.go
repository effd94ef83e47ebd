package budget

import "testing"

func TestStreamsWithinTheirAllowancesCountAsPressure(t *testing.T) {
	b := New(3 << 20)
	ledger := b.NewLedger(4000)
	var tabs []*Tab
	for i := range 11 {
		if b.Pressed() {
			t.Fatalf("pressed with %d tabs", i)
		}
		tab := ledger.Open(NewAllowance(100), nil)
		if !tab.Take(100) {
			t.Fatal("a tab was refused within its allowance")
		}
		tabs = append(tabs, tab)
	}
	if !b.Pressed() {
		t.Error("not pressed although tabs hold more than a quarter of the ledger's size")
	}
	tabs[0].Close()
	if b.Pressed() {
		t.Error("still pressed after a tab was closed")
	}
}
