package source

import (
	"reflect"
	"testing"
)

func TestAShortFlagMeansItsLongForm(t *testing.T) {
	for short, long := range map[string]string{
		"mailer":              "{name: mailer}",
		"db:5432":             `{name: db, ports: {"": 5432}, checks: [{tcp: tcp}]}`,
		"dns:53/udp":          `{name: dns, ports: {"": 53/udp}}`,
		"web.shop:80/a/b?c=d": `{name: web, ns: shop, ports: {http: 80}, checks: [{http: "/a/b?c=d"}]}`,
	} {
		got, err := ParseFlag(short)
		if want, _ := ParseFlag(long); err != nil || !reflect.DeepEqual(got, want) {
			t.Errorf("%s: got %+v, %v", short, got, err)
		}
	}
	for _, wrong := range []string{"web:", "web:http", "web:70000", "{name: web", "{nme: web}", "web=8080", "name=web,port=80", "web/healthz"} {
		if s, err := ParseFlag(wrong); err == nil {
			t.Errorf("%s: got %+v", wrong, s)
		}
	}
}
