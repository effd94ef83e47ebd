package redact

import (
	"cmp"
	"strings"
	"testing"
)

func TestARequestLosesOnlyWhatMayBeACredential(t *testing.T) {
	header := func(line string) string {
		name, value, _ := strings.Cut(line, ": ")
		return name + ": " + Header(name, value)
	}
	command := func(line string) string { return strings.Join(Arguments(strings.Split(line, ",")), ",") }

	for _, c := range []struct {
		redact      func(string) string
		given, want string // an empty want means unchanged
	}{
		{Target, "", ""},
		{Target, "db-0123456789abcdef.example:5432", ""},
		{Target, "10.0.0.1:50051/grpc.health.v1.Health", ""},
		{Target, "https://vault:8200/v1/sys/health?standbyok=true&sealedcode=204&verbose&format=json&v=2", ""},
		{Target, "https://keycloak/auth/realms/master/healthCheck", ""},
		{Target, "https://u:pw@db/health?full=1&token=abc", "https://…@db/health?full=1&token=…"},
		{Target, "https://u:p?w#d@db/health", "https://…"},
		{Target, "https://u:p/w@db/health", "https://…@db/health"},
		{Target, "u:pw@db:5432", "…@db:5432"},
		{Target, "http://db/?k=swordfish&%74oken=abc&other=hunter2", "http://db/?k=…&%74oken=…&other=…"},
		{Target, "http://db/?hunter2#access_token=abc", "http://db/?…#access_token=…"},
		{Target, "http://db/?full=1;token=abc", "http://db/?full=…"},
		{Target, "http://db/?target=http%3A%2F%2Fu%3Apw%40db", "http://db/?target=…"},
		{Target, "http://db/ping/5f1c2a9e-77b0-4c1d-9a3e-0b6d4e8f2c71/ok", "http://db/ping/…/ok"},
		{Target, "http://db/push/aBcD3fGh1J?status=up", "http://db/push/…?status=up"},
		{Target, "http://db/ping/fqOOd6-F4MMNu_CEnzTU01/db", "http://db/ping/…/db"},
		{Target, "http://db/ping/c2354d53d2", "http://db/ping/…"},
		{Target, "http://db/v1alpha1/us-east-1a/readinessState/Orders-API-v2/prometheus2", ""},
		{Target, "db:1/my.pkg.v1alpha1.HealthService", ""},
		{Target, "http://db/?dc=dc1&db=orders&id=42", ""},
		{Target, "http://db/?sk=9f8e7d6c&pw=abc", "http://db/?sk=…&pw=…"},
		{Target, "http://db/token/hunter2", "http://db/token/…"},
		{Note, "Is it up? See http://wiki/?page=1 and check#1", ""},
		{Note, `GET "http://u:pw@db/?token=abc" or u:pw@db:1`, `GET "http://…@db/?token=…" or …@db:1`},
		{header, "Accept: application/vnd.api+json; v=2", ""},
		{header, "Host: keycloak-01.example.com", ""},
		{header, "X-Env: production", ""},
		{header, "authorization: Basic abc", "authorization: …"},
		{header, "Cookie: a=b", "Cookie: …"},
		{header, "X-Api-Key: swordfish", "X-Api-Key: …"},
		{header, "X-Other: 9f8e7d6c", "X-Other: …"},
		{header, "X-Forwarded-Authorization: abc", "X-Forwarded-Authorization: …"},
		{Body, "AUTH swordfish", "…"},
		{Body, `{"method":"health"}`, ""},
		{Body, `{"password":"abc"}`, "…"},
		{command, "/usr/local/bin/mysqladmin,-pabc,ping", "/usr/local/bin/mysqladmin,…,…"},
		{command, "mysql -pabc", "mysql …"},
	} {
		want := cmp.Or(c.want, c.given)
		if got := c.redact(c.given); got != want || c.redact(got) != want {
			t.Errorf("%s: got %s and then %s, want %s", c.given, got, c.redact(got), want)
		}
	}
}
