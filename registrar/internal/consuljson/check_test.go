package consuljson

import (
	"strings"
	"testing"
)

func TestALoginInAURLBecomesAHeader(t *testing.T) {
	for header, want := range map[string]string{"": "Basic dTpwQHNz", "Bearer t": "Bearer t"} {
		const url = "http://u:p%40ss@127.0.0.1:1/up?a=b"
		c := Check{CheckID: url, Name: url, Notes: "see " + url, HTTP: url}
		if header != "" {
			c.Header = map[string][]string{"Authorization": {header}}
		}
		got, err := c.config("web")
		if err != nil || got.HTTP != "http://127.0.0.1:1/up?a=b" || (*got.Headers)["Authorization"] != want {
			t.Fatalf("got %+v, %v", got, err)
		}
		if stored := got.ID + got.Consul.ID + got.Consul.Name + got.Consul.Notes; strings.Contains(stored, "40ss") {
			t.Errorf("the password would be stored: %s", stored)
		}
	}
}
