package sdk

import (
	"errors"
	"fmt"
	"os"
	"strings"
	"testing"
)

func TestConfigFromEnv(t *testing.T) {
	t.Chdir(t.TempDir())
	if err := os.WriteFile("pw", []byte("secret\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	for environ, want := range map[string]string{
		"": "[127.0.0.1:2379] : plain",
		"ETCDCTL_ENDPOINTS=a:1,b:1 ETCDCTL_USER=ann:p:w":                     "[a:1 b:1] ann:p:w plain",
		"MUSTER_ENDPOINTS=a:1 ETCDCTL_ENDPOINTS=http://A:1/":                 "[a:1] : plain",
		"MUSTERCTL_ENDPOINTS=c:1 MUSTER_ENDPOINTS=a:1 ETCDCTL_ENDPOINTS=b:1": "[c:1] : plain",
		"MUSTERCTL_USER=ann ETCDCTL_USER=bob ETCDCTL_PASSWORD=pw":            "ann:pw plain",
		"MUSTERCTL_USER= ETCDCTL_USER=bob:pw":                                "bob:pw plain",
		"ETCDCTL_INSECURE_TRANSPORT=false":                                   "skip=false",
		"MUSTERCTL_INSECURE_SKIP_TLS_VERIFY=true":                            "skip=true",
		"ETCDCTL_AUTH_JWT_TOKEN=t0k":                                         "token t0k",
		"MUSTER_ENDPOINTS=a:1 ETCDCTL_ENDPOINTS=b:1":                         "name different members",
		"MUSTER_ENDPOINTS=a":                                                 "MUSTER_ENDPOINTS: endpoint",
		"MUSTER_ENDPOINTS=,":                                                 "contains no endpoint",
		"ETCDCTL_CACERT=missing.pem":                                         "ETCDCTL_CACERT: open missing.pem",
		"ETCDCTL_INSECURE_TRANSPORT=maybe":                                   "use true or false",
		"MUSTER_USER=ann MUSTER_PASSWORD_FILE=pw":                            "ann:secret plain",
		"MUSTER_USER=ann MUSTER_PASSWORD_FILE=pw ETCDCTL_USER=bob:pw":        "bob:pw plain",
		"MUSTER_CACERT=pw":                                                   "MUSTER_CACERT: pw contains no certificate",
		"ETCDCTL_USER=ann":                                                   "ETCDCTL_USER lacks",
		"ETCDCTL_PASSWORD=pw":                                                "without a user",
		"ETCDCTL_USER=a:b MUSTERCTL_AUTH_JWT_TOKEN=t":                        "both set",
		"ETCDCTL_DISCOVERY_SRV=example.com":                                  "not supported",
	} {
		t.Run(environ, func(t *testing.T) {
			for _, kv := range os.Environ() {
				if name, _, _ := strings.Cut(kv, "="); strings.HasPrefix(name, "MUSTER") || strings.HasPrefix(name, "ETCDCTL_") {
					t.Setenv(name, "")
				}
			}
			for kv := range strings.FieldsSeq(environ) {
				name, value, _ := strings.Cut(kv, "=")
				t.Setenv(name, value)
			}
			t.Setenv("MUSTERCTL_PROFILE", "none")
			cfg, err := ConfigFromEnv()
			got := fmt.Sprintf("%v %s:%s plain", cfg.Endpoints, cfg.Username, cfg.Password)
			switch {
			case errors.Is(err, ErrInvalid):
				got = err.Error()
			case cfg.Validate() != nil:
				t.Fatal(err, cfg.Validate())
			case cfg.TLSFrom != nil:
				settings, _ := cfg.TLSFrom()
				got = fmt.Sprintf("skip=%v", settings.InsecureSkipVerify)
			case cfg.Tokens != nil:
				token, _ := cfg.Tokens.Token(t.Context())
				got = "token " + token
			}
			if !strings.Contains(got, want) {
				t.Errorf("got %s; want %s", got, want)
			}
		})
	}
}
