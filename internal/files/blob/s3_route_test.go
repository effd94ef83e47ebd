package blob

import (
	"context"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync"
	"testing"

	"github.com/minio/minio-go/v7"
	"github.com/minio/minio-go/v7/pkg/signer"
)

// provider returns a server that has the bucket "backups" only at root, a host and a path. It checks
// signatures, and answers requests for other hosts and paths with refusal.
func provider(t *testing.T, root, refusal string) (address string, objects *sync.Map) {
	objects = new(sync.Map)
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		fail := func(status int, code string) {
			w.WriteHeader(status)
			fmt.Fprintf(w, "<Error><Code>%s</Code></Error>", code)
		}
		switch key, ok := strings.CutPrefix(r.Host+r.URL.Path, root+"/"); {
		case !ok && refusal == "":
			fmt.Fprint(w, "<ListAllMyBucketsResult></ListAllMyBucketsResult>")
		case !ok:
			fail(http.StatusForbidden, refusal)
		case !isSigned(r, "r1"):
			fail(http.StatusForbidden, "SignatureDoesNotMatch")
		case r.Method == http.MethodPut:
			body, _ := io.ReadAll(r.Body)
			objects.Store(key, string(body))
		case key != "":
			fail(http.StatusNotFound, "NoSuchKey")
		case r.URL.Query().Has("location"):
			fmt.Fprint(w, "<LocationConstraint>r1</LocationConstraint>")
		default:
			fmt.Fprint(w, "<ListBucketResult><Name>backups</Name></ListBucketResult>")
		}
	}))
	t.Cleanup(server.Close)
	return server.Listener.Addr().String(), objects
}

// isSigned reports whether a request's signature covers its host and path as they arrived.
func isSigned(r *http.Request, region string) bool {
	if r.URL.Query().Has("location") {
		region = "us-east-1"
	}
	again := r.Clone(r.Context())
	again.Header.Del("Content-Length")
	again = signer.SignV4(*again, "id", "key", "", region)
	// The signer reads the clock, so a signature from the previous second cannot be compared.
	return again.Header.Get("X-Amz-Date") != r.Header.Get("X-Amz-Date") || again.Header.Get("Authorization") == r.Header.Get("Authorization")
}

func TestEveryFormOfAddressReachesTheBucket(t *testing.T) {
	const location = "s3://backups/a b"
	for _, c := range []struct{ location, endpoint, root, refusal string }{
		{location, "http://s3.example.test/", "s3.example.test/backups", ""},
		{location, "http://s3.example.test", "backups.s3.example.test", "PathStyleDomainForbidden"},
		{location, "http://s3.example.test", "backups.s3.example.test", "AccessDenied"},
		{location, "http://backups.s3.example.test", "backups.s3.example.test", "NoSuchBucket"},
		{location, "http://backups.example.test", "backups.example.test/backups", "NoSuchBucket"},
		{location, "http://example.test/storage/v1/s3/", "example.test/storage/v1/s3/backups", "NotFound"},
		{location, "http://example.test/backups", "example.test/backups", "NoSuchBucket"},
		{location, "http://example.test/backups", "example.test/backups/backups", "NotFound"},
		{"http://backups.s3.r1.example.test/a%20b/", "", "backups.s3.r1.example.test", "NotFound"},
		{"http://s3.example.test/backups/a%20b", "", "s3.example.test/backups", "NotFound"},
	} {
		address, objects := provider(t, c.root, c.refusal)
		store, err := openAt(address, c.location, c.endpoint)
		if err == nil {
			err = store.Put(t.Context(), "name", strings.NewReader("data"), 4)
		}
		if got, _ := objects.Load("a b/name"); err != nil || got != "data" {
			t.Errorf("%+v: stored %v, %v", c, got, err)
		}
	}
}

func TestAListOfBucketsIsNotAnEmptyBucket(t *testing.T) {
	address, _ := provider(t, "elsewhere", "")
	store, err := openAt(address, "s3://backups", "http://s3.example.test")
	if err != nil {
		t.Fatal(err)
	}
	if objects, err := store.List(t.Context(), ""); err == nil {
		t.Errorf("listed %v", objects)
	}
}

// openAt opens a store whose connections all go to the given address, whatever the host's name.
func openAt(address, location, endpoint string) (Store, error) {
	original := minio.DefaultTransport
	defer func() { minio.DefaultTransport = original }()
	minio.DefaultTransport = func(bool) (*http.Transport, error) {
		return &http.Transport{DialContext: func(ctx context.Context, network, _ string) (net.Conn, error) {
			return new(net.Dialer).DialContext(ctx, network, address)
		}}, nil
	}
	return Open(location, Options{Endpoint: endpoint, Getenv: getenv(map[string]string{"AWS_ACCESS_KEY_ID": "id", "AWS_SECRET_ACCESS_KEY": "key"})})
}
