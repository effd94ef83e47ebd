package blob

import (
	"cmp"
	"encoding/pem"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/minio/minio-go/v7/pkg/credentials"

	"github.com/musterhq/muster/internal/testutil/must"
)

// An amazon is a transport that sends nothing. It answers as Amazon S3 does for a bucket in region,
// and records the hosts that were asked.
type amazon struct {
	region string
	global int // the status with which the global name declines the bucket, or 0
	hosts  []string
}

func (a *amazon) RoundTrip(r *http.Request) (*http.Response, error) {
	a.hosts = slices.Compact(append(a.hosts, r.URL.Host))
	w := httptest.NewRecorder()
	fail := func(status int, code string) {
		w.WriteHeader(status)
		fmt.Fprintf(w, "<Error><Code>%s</Code></Error>", code)
	}
	switch {
	case !r.URL.Query().Has("location") && !strings.Contains(r.Header.Get("Authorization"), "/"+a.region+"/s3/"):
		fail(http.StatusBadRequest, "AuthorizationHeaderMalformed")
	case r.Host != r.URL.Host || !isSigned(r, a.region):
		fail(http.StatusForbidden, "SignatureDoesNotMatch")
	case r.URL.Query().Has("location"):
		fmt.Fprintf(w, "<LocationConstraint>%s</LocationConstraint>", a.region)
	case a.global != 0 && strings.HasSuffix(r.Host, "s3.amazonaws.com"):
		fail(a.global, map[int]string{
			301: "PermanentRedirect", 307: "TemporaryRedirect", 400: "IllegalLocationConstraintException",
			403: "AccessDenied",
		}[a.global])
	case r.Method == http.MethodGet:
		fmt.Fprint(w, "<ListBucketResult></ListBucketResult>")
	default:
		if body, _ := io.ReadAll(r.Body); string(body) != "data" {
			fail(http.StatusBadRequest, "IncompleteBody")
		}
	}
	return w.Result(), nil
}

// put writes an object with the given variables, besides the keys.
func (a *amazon) put(t *testing.T, location string, o Options, env map[string]string) error {
	env["AWS_ACCESS_KEY_ID"], env["AWS_SECRET_ACCESS_KEY"] = "id", "key"
	o.Getenv, o.transport = getenv(env), a
	store, err := Open(cmp.Or(location, "s3://backups/a"), o)
	if err != nil {
		return err
	}
	return store.Put(t.Context(), "object", strings.NewReader("data"), 4)
}

func TestConfiguredEndpointKeepsItsName(t *testing.T) {
	const plain, dual = "s3.eu-west-1.amazonaws.com", "s3.dualstack.eu-west-1.amazonaws.com"
	for _, name := range []string{
		plain, dual, "s3-eu-west-1.amazonaws.com", "s3.amazonaws.com", "s3-external-1.amazonaws.com",
		"s3-accelerate.amazonaws.com", "s3-accelerate.dualstack.amazonaws.com", "s3-fips.eu-west-1.amazonaws.com",
		"bucket.vpce-1a2b.s3.eu-west-1.vpce.amazonaws.com",
	} {
		a := &amazon{region: "eu-west-1"}
		err := a.put(t, "", Options{Endpoint: name}, map[string]string{"AWS_REGION": a.region})
		if err != nil || !slices.Equal(a.hosts, []string{"backups." + name}) {
			t.Errorf("%s: the requests went to %q: %v", name, a.hosts, err)
		}
	}

	const unknown = "s3.eu-west-9.amazonaws.com"
	for _, c := range []struct{ location, flag, variable, value, region, want string }{
		{want: "backups." + dual},
		{flag: "https://" + plain + ":443", want: "backups." + plain},
		{flag: "https://backups." + plain, want: "backups." + plain},
		{flag: unknown, region: "eu-west-9", want: "backups." + unknown},
		{location: "s3://back.ups", flag: unknown, region: "eu-west-9", want: unknown},
		{variable: "AWS_ENDPOINT_URL", value: plain, want: "backups." + plain},
		{variable: "AWS_ENDPOINT_URL_S3", value: "https://" + plain, want: "backups." + plain},
		{location: "https://backups." + plain + "/a", want: "backups." + plain},
	} {
		a := &amazon{region: cmp.Or(c.region, "eu-west-1")}
		env := map[string]string{"AWS_REGION": "eu-west-1", c.variable: c.value}
		err := a.put(t, c.location, Options{Endpoint: c.flag}, env)
		if err != nil || !slices.Equal(a.hosts, []string{c.want}) {
			t.Errorf("%+v: the requests went to %q: %v", c, a.hosts, err)
		}
	}
}

func TestGlobalEndpointIsLeftOnlyIfItRedirects(t *testing.T) {
	const global, regional = "backups.s3.amazonaws.com", "backups.s3.eu-west-9.amazonaws.com"
	for status, want := range map[int][]string{
		0: {global}, 403: {global}, 301: {global, regional}, 307: {global, regional}, 400: {global, regional},
	} {
		for _, region := range []string{"eu-west-9", ""} { // given or discovered
			a := &amazon{region: "eu-west-9", global: status}
			err := a.put(t, "", Options{Endpoint: "s3.amazonaws.com", Region: region}, map[string]string{})
			if (err != nil) != (status == 403) || !slices.Equal(a.hosts, want) {
				t.Errorf("status %d, region %q: the requests went to %q: %v", status, region, a.hosts, err)
			}
		}
	}
}

func TestAnEndpointThatCannotServeTheBucketIsRefused(t *testing.T) {
	for _, c := range []struct{ location, endpoint, region, want string }{
		{"", "s3.eu-west-1.amazonaws.com", "us-west-2", "--s3-region is us-west-2"},
		{"", "s3-accelerate.amazonaws.com", "", "give it in --s3-region"},
		{"s3://back.ups", "s3-accelerate.amazonaws.com", "eu-west-1", "a dot in its name"},
		{"", "s3.amazonaws.com", "us-gov-west-1", "does not serve the region"},
	} {
		a := &amazon{}
		err := a.put(t, c.location, Options{Endpoint: c.endpoint, Region: c.region}, map[string]string{})
		if err == nil || !strings.Contains(err.Error(), c.want) || len(a.hosts) > 0 {
			t.Errorf("%+v: the requests went to %q: %v", c, a.hosts, err)
		}
	}
}

// The providers are only built here, never used.
func TestOnlyTheVariablesOfAWSRedirectSTS(t *testing.T) {
	const general, special = "https://127.0.0.1:1", "https://127.0.0.1:2"
	for _, c := range []struct{ flag, all, s3, sts, want string }{
		{},
		{flag: general},
		{s3: general},
		{all: general, want: general},
		{all: "127.0.0.1:1", want: general},
		{all: general, flag: special, s3: special, want: general},
		{all: general, sts: special, want: special},
	} {
		env := map[string]string{"AWS_ENDPOINT_URL": c.all, "AWS_ENDPOINT_URL_S3": c.s3, "AWS_ENDPOINT_URL_STS": c.sts}
		o := Options{Endpoint: c.flag, Getenv: getenv(env)}
		if got := must.Get(newIAM(o)).Endpoint; got != "" {
			t.Errorf("%+v: the metadata service is at %q", c, got)
		}
		env["AWS_WEB_IDENTITY_TOKEN_FILE"] = "token"
		if got := must.Get(newIAM(o)).Endpoint; got != c.want {
			t.Errorf("%+v: STS is at %q", c, got)
		}
	}
}

func TestWebIdentityIsExchangedAtTheConfiguredServer(t *testing.T) {
	server := httptest.NewTLSServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		fmt.Fprintf(w, `<AssumeRoleWithWebIdentityResponse xmlns="https://sts.amazonaws.com/doc/2011-06-15/">
			<AssumeRoleWithWebIdentityResult><Credentials><AccessKeyId>for-%s</AccessKeyId></Credentials>
			</AssumeRoleWithWebIdentityResult></AssumeRoleWithWebIdentityResponse>`, r.FormValue("WebIdentityToken"))
	}))
	defer server.Close()
	ca, token := filepath.Join(t.TempDir(), "ca"), filepath.Join(t.TempDir(), "token")
	certificate := pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: server.Certificate().Raw})
	must.Get(0, os.WriteFile(ca, certificate, 0o600))
	must.Get(0, os.WriteFile(token, []byte("pod"), 0o600))
	t.Setenv("AWS_WEB_IDENTITY_TOKEN_FILE", token) // the provider reads it too

	env := map[string]string{"AWS_ENDPOINT_URL": server.URL, "AWS_WEB_IDENTITY_TOKEN_FILE": token}
	iam := must.Get(newIAM(Options{CACert: ca, Getenv: getenv(env)}))
	if iam.Endpoint != server.URL {
		t.Fatalf("STS is at %q", iam.Endpoint) // nothing may be sent there
	}
	keys, err := credentials.New(iam).GetWithContext(nil)
	if err != nil || keys.AccessKeyID != "for-pod" {
		t.Errorf("got the key %q, %v", keys.AccessKeyID, err)
	}
}
