package labels

import (
	"fmt"
	"strings"
	"testing"

	"github.com/musterhq/muster/registrar"
)

func TestServiceWithAnUnreadableCheckIsHeldBack(t *testing.T) {
	for _, c := range []struct{ labels, env, want, problem string }{
		{"muster.name=web muster.check.http=/", "", "[web:1]", ""},
		{"muster.name=web muster.checks.http=/", "", "[]", "the main service is not registered"},
		{"muster.name=web muster.healthcheck.tcp=true muster.db.port=80", "", "[db:0]", "the main service is not registered"},
		{"muster.name=web muster.db.prot=80", "", "[web:0]", "prot"},
		{"muster.name=web muster.db.check.htp=/", "", "[web:0]", "htp"},
		{"muster.name=web muster.check.h2ping=x", "", "[]", "h2ping"},
		{"muster.name=web muster.check.exec=true", "", "[]", "cannot define exec"},
		{"SERVICE_NAME=web SERVICE_CHECK_UDP=true", "", "[]", "SERVICE_CHECK_UDP"},
		{"", "SERVICE_NAME=web SERVICE_80_CHECK_HTP=/", "[]", "SERVICE_CHECK_HTP"},
		{"", "SERVICE_NAME=web SERVICE_CHECK_TCP=true SERVICE_CHECK_TOKEN=secret", "[web:1]", ""},
		{"", "SERVICE_NAME=web SERVICE_CHECK_TTL=5s SERVICE_CHECK_TOKEN=secret", "[web:1]", ""},
	} {
		w := Workload{
			ID: "c1", Labels: map[string]string{}, Env: strings.Fields(c.env), Ports: []registrar.Port{{Number: 80, Proto: "tcp"}},
			Locate: func(p registrar.Port) (string, registrar.Port, error) { return "", p, nil },
		}
		for label := range strings.FieldsSeq(c.labels) {
			name, value, _ := strings.Cut(label, "=")
			w.Labels[name] = value
		}
		services, err := w.Services()
		var got []string
		for _, s := range services {
			got = append(got, fmt.Sprintf("%s:%d", s.Name, len(s.Checks)))
			if len(s.Meta) > 0 {
				t.Errorf("%+v: published %v", c, s.Meta)
			}
		}
		if fmt.Sprint(got) != c.want || (err == nil) != (c.problem == "") || !strings.Contains(fmt.Sprint(err), c.problem) {
			t.Errorf("%+v: got %v, %v", c, got, err)
		}
	}
}
