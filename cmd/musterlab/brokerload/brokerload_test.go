package brokerload

import (
	"context"
	"strings"
	"testing"

	testcluster "github.com/musterhq/muster/internal/testutil/cluster"
)

// Muster plays the broker too, so that the tests need not build NATS.
func TestEachKindOfLoadPrintsARatio(t *testing.T) {
	binary, err := testcluster.Build(t.TempDir())
	if err != nil {
		t.Fatal(err)
	}
	var out strings.Builder
	args := "--loads secure,cursor,fanout,queue --members 1 --rounds 1 --duration 50ms --senders 3 --receivers 3"
	if err := Main(t.Context(), append(strings.Fields(args), "--muster", binary), &out, muster{binary}); err != nil {
		t.Fatal(err)
	}
	if got := out.String(); strings.Count(got, "≥") != 4 || strings.Contains(got, "NaN") {
		t.Errorf("got this table, want four ratios with their goals:\n%s", got)
	}
}

func TestTheLedgerDetectsFaultyDeliveries(t *testing.T) {
	for _, test := range []struct {
		name       string
		deliveries [][]int // for each subscriber, indexes of the messages
		want       string
	}{
		{"correct", [][]int{{0, 1}, {0, 1}}, ""},
		{"lost", [][]int{{0, 1}, {0}}, "did not arrive"},
		{"repeated to one, lost to the other", [][]int{{0, 1, 1}, {0}}, "twice"},
		{"reordered", [][]int{{1, 0}, {0, 1}}, "out of order"},
	} {
		t.Run(test.name, func(t *testing.T) {
			l, template := newLedger(2, 2), make([]byte, idSize)
			messages := [][]byte{l.next(t.Context(), 0, template), l.next(t.Context(), 0, template)}

			ctx, fail := context.WithCancelCause(t.Context())
			defer fail(nil)
			for _, indexes := range test.deliveries {
				last := map[int]uint64{}
				for _, i := range indexes {
					if err := l.receive(messages[i], last); err != nil {
						fail(err)
					}
				}
			}
			if test.want != "" {
				fail(nil) // nothing more will arrive
			}

			_, err := l.settle(ctx)
			if (err == nil) != (test.want == "") || (err != nil && !strings.Contains(err.Error(), test.want)) {
				t.Errorf("got error %v, want %q", err, test.want)
			}
		})
	}
}
