package blob

import (
	"encoding/pem"
	"fmt"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/minio/minio-go/v7/pkg/credentials"

	"github.com/musterhq/muster/internal/testutil/must"
)

// With a known region, the client makes an object's URL without sending anything.
func TestConfiguredEndpointKeepsItsName(t *testing.T) {
	const plain, dual = "s3.eu-west-1.amazonaws.com", "s3.dualstack.eu-west-1.amazonaws.com"
	const private = "bucket.vpce-1a2b.s3.eu-west-1.vpce.amazonaws.com"
	for _, c := range []struct{ location, flag, variable, value, want string }{
		{want: dual},
		{flag: "https://" + plain, want: plain},
		{flag: "https://" + dual, want: dual},
		{flag: "https://" + private, want: private},
		{flag: "https://s3.amazonaws.com", want: plain},
		{flag: "https://backups." + plain, want: plain},
		{flag: "https://s3.us-west-2.amazonaws.com", want: "s3.us-west-2.amazonaws.com"},
		{variable: "AWS_ENDPOINT_URL", value: plain, want: plain},
		{variable: "AWS_ENDPOINT_URL_S3", value: "https://" + plain, want: plain},
		{location: "https://backups." + plain + "/a", want: plain},
	} {
		env := map[string]string{
			"AWS_ACCESS_KEY_ID": "id", "AWS_SECRET_ACCESS_KEY": "key", "AWS_REGION": "eu-west-1", c.variable: c.value,
		}
		if c.location == "" {
			c.location = "s3://backups/a"
		}
		routes := must.Get(Open(c.location, Options{Endpoint: c.flag, Getenv: getenv(env)})).(*bucket).routes

		u := must.Get(routes[len(routes)-1].PresignedGetObject(t.Context(), "backups", "a", time.Minute, nil))
		if u.Host != "backups."+c.want {
			t.Errorf("%+v: the request goes to %s", c, u.Host)
		}
	}

	keys := getenv(map[string]string{"AWS_ACCESS_KEY_ID": "id", "AWS_SECRET_ACCESS_KEY": "key"})
	_, err := Open("s3://backups", Options{Endpoint: plain, Region: "us-west-2", Getenv: keys})
	if err == nil || !strings.Contains(err.Error(), "--s3-region is us-west-2") {
		t.Errorf("with two regions: got %v", err)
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
