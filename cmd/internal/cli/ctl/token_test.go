package ctl

import (
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/spf13/pflag"
	"go.etcd.io/etcd/api/v3/authpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc"
	"google.golang.org/protobuf/types/known/wrapperspb"

	"github.com/musterhq/muster/internal/identity/enroll"
	"github.com/musterhq/muster/internal/protocol/musterpb"
	"github.com/musterhq/muster/internal/registry"
	"github.com/musterhq/muster/internal/testutil/slot"
)

func TestALinksRoleIsShownWithItsEarlierGrants(t *testing.T) {
	got := linkAccount("us", false, []string{"/config/"}).describeRole([]*authpb.Permission{
		{Key: []byte("/config/"), RangeEnd: []byte("/config0")},
		{Key: []byte("/sec/"), RangeEnd: []byte("/sec0")},
		{Key: []byte("a b"), PermType: authpb.Permission_READWRITE},
	})
	for _, want := range []string{"may read /config/\n", "may read /sec/, from", "revoke-permission link-us /sec/ --prefix\n", "may write the key a b", "link-us 'a b'\n"} {
		if !strings.Contains(got, want) {
			t.Errorf("%q is missing from\n%s", want, got)
		}
	}
}

func TestServicesAreNamedAsUsersWriteThem(t *testing.T) {
	for given, want := range map[string]string{
		"":                    "*/*",
		"web,*":               "*/*",
		"*.*":                 "*/*",
		"Web, db.shop,web":    "default/web shop/db",
		"*.shop,test/*":       "shop/* test/*",
		"Web_API":             "default/" + registry.Label("web_api"),
		"web_api.shop":        "shop/" + registry.Label("web_api"),
		"com.example.billing": "default/" + registry.Label("com.example.billing"),
		"default/web.v1":      "default/" + registry.Label("web.v1"),
	} {
		got, err := parseServicePatterns(strings.FieldsFunc(given, func(r rune) bool { return r == ',' }))
		if err != nil || strings.Join(got, " ") != want {
			t.Errorf("%q: %v, %v; want %s", given, got, err, want)
		}
		// What "token list" prints is accepted again.
		if again, err := parseServicePatterns(newRightsRow(enroll.Rights{Services: got}).Services); !slices.Equal(again, got) {
			t.Errorf("%q is read back as %v, %v", given, again, err)
		}
	}
	for _, bad := range []string{" ", "web*", "web.*", "*/web", ".shop", "web.", "*.my_ns", "shop/", "/web"} {
		if got, err := parseServicePatterns([]string{bad}); err == nil {
			t.Errorf("%q is accepted as %v", bad, got)
		}
	}
}

func TestBadEnrollmentArgumentsAreRejectedBeforeConnecting(t *testing.T) {
	slot.Parallel(t)
	addr := echo(t)
	for line, want := range map[string]string{
		"token create":                                      "needs --for",
		"token create --for host":                           "invalid --for",
		"token create --for backup --role root":             "cannot be used with --for backup",
		"token create --for client":                         "needs --role",
		"token create --for client --role a --services web": "--services cannot be used with --for client",
		"token create --for member --role a":                "a member has no roles",
		"token create --for agent --role root":              "only a client",
		"token create --for link --role root":               "only a client",
		"token create --for agent --name h1 --uses 2":       "belongs to one machine",
		"token create --for agent --name h+1":               "not a node name",
		"token create --for agent --name=":                  "--name is empty",
		"token create --for agent --services=":              "--services is empty",
		"token create --for agent --uses 0":                 "at least 1",
		"token create --for agent --ttl 0s":                 "every token expires",
		"token create --for link":                           "needs the other data centre's name",
		"token create --for agent --no-roles":               "needs --name",
		"token create --for agent --role a --no-roles":      "cannot be used together",
		"token revoke muster1.SECRET":                       "truncated or damaged",
		"token revoke SECRET":                               "neither a token nor",
		"identity revoke anne":                              "KIND:NAME",
		"identity list --kind host":                         "invalid --kind",
		"node revoke":                                       "needs one argument",
		"pki lifetime 2s":                                   "from 10s to 365d",
		"pki rotate --resume --again":                       "cannot be used together",
		"pki rotate --grace 1s":                             "requires --skip-lagging",
		"pki export -":                                      "the name of a new file",
		"pki export f --recipient AGE-SECRET-KEY-1":         "not an age public key",
		"pki export f --recipient a --passphrase-file b":    "cannot be used together",
		"pki import f":                                      "--data-dir is required",
	} {
		o := runToEnd(t, "", append(strings.Fields(line), "--endpoints", addr)...)
		if o.code != exitArgs || o.stdout != "" || !strings.Contains(o.stderr, want) || strings.Contains(o.stderr, "SECRET") {
			t.Errorf("%s: %+v; want %q", line, o, want)
		}
	}
}

func TestAServerWithoutEnrollmentIsRecognized(t *testing.T) {
	slot.Parallel(t)
	if o := runToEnd(t, "", "token", "list", "--endpoints", echo(t)); o.code != exitError || !strings.Contains(o.stderr, "does not support enrollment") {
		t.Errorf("%+v", o)
	}
}

func TestOnlyTokenCreationIsNotRepeatedAfterALostReply(t *testing.T) {
	slot.Parallel(t)
	for line, want := range map[string]int32{"pki lifetime": 2, "token create --for agent": 1} {
		var calls atomic.Int32
		addr := echo(t, grpc.UnknownServiceHandler(func(_ any, s grpc.ServerStream) error {
			if method, _ := grpc.MethodFromServerStream(s); !strings.Contains(method, musterpb.Enrollment_ServiceDesc.ServiceName) || calls.Add(1) == 1 {
				return rpctypes.ErrGRPCStopped
			}
			return s.SendMsg(wrapperspb.Bytes([]byte("{}")))
		}))
		if o := runToEnd(t, "", append(strings.Fields(line), "--endpoints", addr)...); calls.Load() != want || (o.code == 0) != (want == 2) {
			t.Errorf("%s: %d calls, %+v", line, calls.Load(), o)
		}
	}
}

func TestAgentTokenIsBoundToTheStoredName(t *testing.T) {
	flags := tokenFlags{kind: "agent", name: "Web1.example.com", uses: 1, ttl: time.Hour}
	req, err := flags.request(pflag.NewFlagSet("", pflag.ContinueOnError))
	if want := registry.Label(flags.name); err != nil || req.Name != want {
		t.Errorf("name = %q, %v; want %q", req.Name, err, want)
	}
}
