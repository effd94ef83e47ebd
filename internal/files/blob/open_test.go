package blob

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/minio/minio-go/v7/pkg/credentials"
)

func getenv(variables map[string]string) func(string) string {
	return func(name string) string { return variables[name] }
}

func TestOpenRefusesBadSettingsWithoutQuotingSecrets(t *testing.T) {
	t.Parallel()
	const server = "https://127.0.0.1:1"
	for _, c := range []struct{ location, endpoint, ca, want string }{
		{"", server, "", "empty"},
		{"gs://bucket", server, "", "unsupported"},
		{"https://id:SECRET@127.0.0.1/bucket", server, "", "--s3-endpoint"},
		{"s3:/bucket", server, "", "s3://BUCKET/PREFIX"},
		{"s3://", server, "", "bucket name"},
		{"s3://id:SECRET@bucket/a", server, "", "AWS_SECRET_ACCESS_KEY"},
		{"s3://bucket/a?key=SECRET", server, "", "AWS_SECRET_ACCESS_KEY"},
		{"s3://bucket/a/../b", server, "", "prefix"},
		{"s3://bucket", "https://id:SECRET@127.0.0.1", "", "only a scheme"},
		{"s3://bucket", server + "/bucket/folder", "", "s3://bucket/PREFIX"},
		{"s3://bucket", "http://127.0.0.1:1", "open_test.go", "without TLS"},
		{"s3://bucket", server, "open_test.go", "no certificate"},
		{"s3://bucket", server, "", "no S3 keys"},
	} {
		_, err := Open(c.location, Options{Endpoint: c.endpoint, CACert: c.ca, Getenv: getenv(nil)})
		if err == nil || !strings.Contains(err.Error(), c.want) || strings.Contains(strings.ReplaceAll(err.Error(), "AWS_SECRET", ""), "SECRET") {
			t.Errorf("Open(%+v) = %v", c, err)
		}
	}
}

// The providers are only built here, never used.
func TestOnlyTheFlagBuildsTheIAMProvider(t *testing.T) {
	t.Parallel()
	home := t.TempDir()
	file := filepath.Join(home, ".aws", "credentials")
	if err := os.Mkdir(filepath.Dir(file), 0o700); err != nil {
		t.Fatal(err)
	}
	if err := os.WriteFile(file, nil, 0o600); err != nil {
		t.Fatal(err)
	}
	const mock = "http://127.0.0.1:1"
	for _, c := range []struct {
		env  map[string]string
		want string
	}{
		{map[string]string{}, "no S3 keys"},
		{map[string]string{"HOME": t.TempDir()}, "no S3 keys"},
		{map[string]string{"AWS_WEB_IDENTITY_TOKEN_FILE": file, "AWS_ENDPOINT_URL_STS": mock}, "no S3 keys"},
		{map[string]string{"AWS_ACCESS_KEY_ID": "id"}, "set both"},
		{map[string]string{"AWS_ACCESS_KEY_ID": "id", "AWS_SECRET_ACCESS_KEY": "key", "HOME": home}, "static"},
		{map[string]string{"HOME": home}, "file"},
		{map[string]string{"AWS_SHARED_CREDENTIALS_FILE": file}, "file"},
	} {
		c.env["AWS_EC2_METADATA_SERVICE_ENDPOINT"] = mock
		provider, _, err := chooseKeys(Options{Getenv: getenv(c.env)})
		got := "another provider"
		switch provider.(type) {
		case nil:
			got = err.Error()
		case *credentials.Static:
			got = "static"
		case keysFile:
			got = "file"
		}
		if !strings.Contains(got, c.want) {
			t.Errorf("%v without --s3-iam: got %s, want %s", c.env, got, c.want)
		}
		provider, _, err = chooseKeys(Options{IAM: true, Getenv: getenv(c.env)})
		if iam, ok := provider.(*credentials.IAM); !ok || iam.Endpoint != mock {
			t.Errorf("%v with --s3-iam: got %+v, %v", c.env, provider, err)
		}
	}
}
