package pulse

import (
	"fmt"
	"testing"
)

func TestDigestsOfSimilarSetsDiffer(t *testing.T) {
	seen := map[Digest]string{0: "nothing"}
	for i := range 100 {
		for j := range i {
			d, name := Add(Add(0, fmt.Sprint("web-", i)), fmt.Append(nil, "web-", j)), fmt.Sprint(i, j)
			if other, ok := seen[d]; ok {
				t.Fatalf("%s and %s have the same digest", name, other)
			}
			seen[d] = name
		}
	}
}

func FuzzExtensionsSurviveEncoding(f *testing.F) {
	f.Add(Stamp{1, true, 2, 3, 1 << 63}.Append(nil))
	f.Add((&Audit{Revision: 9, Names: 1 << 63, Newest: 8, Named: [MaxAudited]int64{-1, 0, 7}}).Append([]byte{8, 1}))
	f.Fuzz(func(t *testing.T, data []byte) {
		stamp, _ := decodeStamp(data)
		if got, ok := decodeStamp(stamp.Append(nil)); !ok || got != stamp {
			t.Errorf("got %+v, want %+v", got, stamp)
		}
		audit := decodeAudit(data)
		if got := decodeAudit(audit.Append(nil)); got != audit {
			t.Errorf("got %+v, want %+v", got, audit)
		}
	})
}
