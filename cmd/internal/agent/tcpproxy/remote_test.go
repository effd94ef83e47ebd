package tcpproxy

import "testing"

func TestOnlyAWholeProbePassesAsPlainText(t *testing.T) {
	const probe = probeStart + markPrefix + "X/a:1" + probeEnd
	for text, want := range map[string]bool{
		probe:                            true,
		probe + "GET / HTTP/1.1\r\n\r\n": false,
		probe + probe:                    false,
		probeStart + "curl" + probeEnd:   false,
		"":                               false,
	} {
		if got := isProbe([]byte(text)); got != want {
			t.Errorf("%q: got %v, want %v", text, got, want)
		}
	}
}
