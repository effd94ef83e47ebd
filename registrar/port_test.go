package registrar

import (
	"fmt"
	"strings"
	"testing"

	"github.com/musterhq/muster/internal/files/yamlfile"
)

func TestOnePortNameServesBothProtocols(t *testing.T) {
	const both = "[{sip tcp 5060} {sip udp 5061}]"
	for given, want := range map[string]string{
		`[5061/udp, 5060]`:           both,
		`"5060/tcp, 5061/udp"`:       both,
		`[5060, 5061]`:               "only a TCP and a UDP port can share a name",
		`[5060, 5060/udp, 5061/udp]`: "expected a number",
		`[]`:                         "expected a number",
	} {
		var s ServiceConfig
		v, err := yamlfile.Parse([]byte("{name: pbx, addr: 10.0.0.1, ports: {sip: " + given + "}}"))
		if err != nil {
			t.Fatal(err)
		}
		if err := v.Decode(&s); err != nil {
			if !strings.Contains(err.Error(), want) {
				t.Errorf("%s: got %v, want %s", given, err, want)
			}
			continue
		}

		s.normalize("h1")
		d, err := (&Config{}).definition(&s, nil)
		var got []string
		for _, e := range d.instance.Endpoints {
			got = append(got, fmt.Sprintf("{%s %s %d}", e.Name, e.Proto, e.Port))
		}
		if fmt.Sprint(got) != want {
			t.Errorf("%s: got %v, %v; want %s", given, got, err, want)
		}
	}
}
