package source

import (
	"fmt"
	"strings"
	"testing"
)

func TestARefusedFileIsToldOfItsNonBreakingSpace(t *testing.T) {
	_, err := parseYAML([]byte("ports:\n\u00a0\u00a0http: 80\n"))
	if want := "line 2: the line contains a non-breaking space"; !strings.Contains(fmt.Sprint(err), want) {
		t.Errorf("got %v, want %q", err, want)
	}
}

func TestARefusedJSONFileIsToldTheCause(t *testing.T) {
	onHost(t, func(h *host) {
		for _, c := range [][2]string{
			{`{"name": "web", "ports": {"http": 80}, "checks": [{"http": "/health"}]}`, ".yaml"},
			{`{"name": "web", "ports": {"http": 80}, "checks": [{"id": "up", "tcp": "http"}]}`, ".yaml"},
			{`{"services": [{"name": "web", "ports": {"http": 80}}]}`, ".yaml"},
			{`{"service"： {"name": "web"}}`, "full-width colon"},
		} {
			h.write("web.json", c[0])
			if err := h.dir.Check(); !strings.Contains(fmt.Sprint(err), c[1]) {
				h.Errorf("%s: got %v, want %q", c[0], err, c[1])
			}
		}

		h.write("web.json", `{"service": {"name": "web", "checks": [{"http": "/health"}]}}`)
		if err := h.dir.Check(); err == nil || strings.Contains(err.Error(), ".yaml") {
			h.Errorf("a mistake in Consul's format: got %v", err)
		}
	})
}
