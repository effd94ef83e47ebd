package answer

import (
	"slices"
	"testing"

	"github.com/miekg/dns"
)

func TestScaledWeightsKeepTheirProportionsInHAProxy(t *testing.T) {
	for _, test := range []struct{ given, want []uint32 }{
		{[]uint32{100, 100}, []uint32{100, 100}},
		{[]uint32{100, 5, 0}, []uint32{25600, 1280, 0}},
		{[]uint32{256, 1}, []uint32{65535, 256}},
		{[]uint32{25600, 2560}, []uint32{25600, 2560}},
		{[]uint32{300, 100}, []uint32{768, 256}},
		{[]uint32{1000, 49}, []uint32{65535, 3211}},
		{[]uint32{65535, 1}, []uint32{65535, 1}},
	} {
		var records []dns.RR
		for _, w := range test.given {
			records = append(records, &dns.SRV{Weight: uint16(w)})
		}
		scaleWeights(records, test.given)

		var got []uint32
		for _, rr := range records {
			got = append(got, uint32(rr.(*dns.SRV).Weight))
		}
		if !slices.Equal(got, test.want) {
			t.Errorf("%v: got %v, want %v", test.given, got, test.want)
		}
	}
}
