package configrecord

import (
	"strings"
	"testing"
)

func TestAKeysReportsAreSeparateFromThoseOfLongerKeys(t *testing.T) {
	record := ReportPrefix("app") + "id"
	if strings.HasPrefix(record, Reports+"app/") || strings.HasPrefix(ReportPrefix("app/a"), ReportPrefix("app")) {
		t.Errorf("%s is mixed with the reports under app/", record)
	}
	for _, name := range []string{record, OfferKey("app")} {
		if key, ok := KeyOf(name); key != "app" || !ok {
			t.Errorf("KeyOf(%q) = %q, %v; want app", name, key, ok)
		}
	}
}

func TestAReportsTextsAreShortAndPrintable(t *testing.T) {
	r, _ := ParseReport([]byte(`{"v":1,"host":"a\n\u001bb","error":"` + strings.Repeat("é", 2*maxText) + `"}`))
	if r.Host != "a  b" || r.Error != strings.Repeat("é", maxText) {
		t.Errorf("got %+v", r)
	}
}

func TestAFailedOfferReachesNoFurtherReader(t *testing.T) {
	o := &Offer{ID: 3, Step: 4, Version: Version, Base: 1, Admit: 2, Ask: 2, Failure: "refused"}
	v := View{Stored: Value{Revision: 1}, Offer: o, Rank: 2}
	for _, inUse := range []Value{v.Stored, {Revision: o.ID, Offered: true}} {
		if got, step := v.Admitted(inUse); got.Offered != inUse.Offered || step != o.Step {
			t.Errorf("a reader that uses %+v gets %+v at step %d", inUse, got, step)
		}
	}
}
