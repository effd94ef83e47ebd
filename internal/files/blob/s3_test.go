//go:build unix

package blob_test

import (
	"bytes"
	"context"
	"encoding/pem"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"log"
	"net/http"
	"net/http/httptest"
	"net/http/httputil"
	"net/url"
	"os"
	"path/filepath"
	"runtime"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/musterhq/muster/internal/files/blob"
	"github.com/musterhq/muster/internal/testutil/s3test"
)

// TestS3 shares one server among its subtests. It is not parallel, because it sets variables.
func TestS3(t *testing.T) {
	// The IAM provider reads these itself, and they could lead it away from the mock.
	for _, name := range []string{"AWS_WEB_IDENTITY_TOKEN_FILE", "AWS_CONTAINER_CREDENTIALS_RELATIVE_URI", "AWS_CONTAINER_CREDENTIALS_FULL_URI"} {
		t.Setenv(name, "")
	}
	server := s3test.Start(t)
	t.Run("contract", func(t *testing.T) {
		testContract(t, func(t *testing.T) blob.Store {
			// The neighbour's prefix starts like that of the store under test.
			location := server.Bucket(t)
			mustPut(t, open(t, location+"/some/prefix2", server.Options()), "a", "neighbour")
			return open(t, location+"/some/prefix/", server.Options())
		})
	})
	for _, c := range []struct {
		name string
		test func(*testing.T, *s3test.Server)
	}{
		{"uploads are plain and need little memory", testUploads},
		{"errors name a remedy", testErrors},
		{"a private CA is trusted on request", testPrivateCA},
		{"the credentials file is read again after a rejection", testKeysFile},
		{"the metadata service is asked only with the flag", testIAM},
		{"a denied upload is repeated only if a delete ran beside it", testPutBesideDelete},
		{"an empty page with a new token is progress", testEmptyPages},
		{"a broken download is an error", testBrokenDownload},
		{"calls end when the server freezes or stops", testOutage},
	} {
		t.Run(c.name, func(t *testing.T) { c.test(t, server) })
	}
}

// relay returns a handler that passes requests on to the server.
func relay(server *s3test.Server) http.Handler {
	target, _ := url.Parse(server.URL)
	return httputil.NewSingleHostReverseProxy(target)
}

// serve starts a server on the loopback interface, and returns its URL.
func serve(t *testing.T, handler http.HandlerFunc) string {
	s := httptest.NewServer(handler)
	t.Cleanup(s.Close)
	return s.URL
}

// withEnv returns options for the server whose only variables are the given names and values.
func withEnv(server *s3test.Server, pairs ...string) blob.Options {
	return blob.Options{Endpoint: server.URL, Getenv: func(name string) string {
		for i := 0; i < len(pairs); i += 2 {
			if pairs[i] == name {
				return pairs[i+1]
			}
		}
		return ""
	}}
}

func testUploads(t *testing.T, server *s3test.Server) {
	var puts atomic.Int32
	location, o, next := server.Bucket(t), server.Options(), relay(server)
	o.Endpoint = serve(t, func(w http.ResponseWriter, r *http.Request) {
		headers := strings.ToLower(fmt.Sprint(r.Header, r.TransferEncoding))
		for _, banned := range []string{"chunked", "streaming-", "trailer", "x-amz-checksum"} {
			if strings.Contains(headers, banned) {
				t.Errorf("%s %s uses %s", r.Method, r.URL, banned)
			}
		}
		if r.Method == http.MethodPut {
			if r.Header.Get("Content-Md5") == "" || len(r.Header.Get("X-Amz-Content-Sha256")) != 64 {
				t.Errorf("PUT %s lacks a digest", r.URL)
			}
			if puts.Add(1) == 2 { // the client must repeat this part
				io.Copy(io.Discard, r.Body)
				w.WriteHeader(http.StatusServiceUnavailable)
				return
			}
		}
		next.ServeHTTP(w, r)
	})
	s, data := open(t, location, o), random(2*minPartSize+1)
	mustPut(t, s, "small", "x")
	var before, after runtime.MemStats
	runtime.ReadMemStats(&before)
	if err := put(t.Context(), s, "large", data); err != nil {
		t.Fatal(err)
	}
	runtime.ReadMemStats(&after)
	if allocated := after.TotalAlloc - before.TotalAlloc; allocated >= minPartSize {
		t.Errorf("the upload allocated %d bytes, which is as much as a part", allocated)
	}
	if got, err := get(t.Context(), s, "large"); err != nil || !bytes.Equal(got, data) || puts.Load() != 5 {
		t.Errorf("read %d bytes, %v, after %d PUTs; want the %d that were put, after 5", len(got), err, puts.Load(), len(data))
	}

	if s.Put(t.Context(), "failed", bytes.NewReader(data[:minPartSize]), minPartSize+1) == nil {
		t.Error("Put from a short source succeeded")
	}
	if left, err := server.Client.ListMultipartUploads(t.Context(), strings.TrimPrefix(location, "s3://"), "failed", "", "", "", 10); err != nil || len(left.Uploads) > 0 {
		t.Errorf("the failed upload left %v, %v", left.Uploads, err)
	}
}

func testErrors(t *testing.T, server *s3test.Server) {
	location := server.Bucket(t)
	answering := func(status int, body string) blob.Options {
		o := server.Options()
		o.Region, o.Endpoint = "us-east-1", serve(t, func(w http.ResponseWriter, r *http.Request) {
			io.Copy(io.Discard, r.Body)
			http.Error(w, body, status)
		})
		return o
	}
	refusing := func(code, message string) blob.Options {
		return answering(403, "<Error><Code>"+code+"</Code><Message>"+message+"</Message></Error>")
	}
	withTLS := server.Options()
	withTLS.Endpoint = strings.Replace(server.URL, "http:", "https:", 1)
	for _, c := range []struct {
		location          string
		options           blob.Options
		want              string
		permanent, denied bool
	}{
		{"s3://missing", server.Options(), "create it", true, false},
		{location, withEnv(server, "AWS_ACCESS_KEY_ID", "unknown", "AWS_SECRET_ACCESS_KEY", s3test.SecretKey), "check AWS_ACCESS_KEY_ID", true, false},
		{location, withEnv(server, "AWS_ACCESS_KEY_ID", s3test.AccessKey, "AWS_SECRET_ACCESS_KEY", s3test.SecretKey+"2"), "check AWS_ACCESS_KEY_ID", true, false},
		{location, withEnv(server, "AWS_SHARED_CREDENTIALS_FILE", filepath.Join(t.TempDir(), "missing")), "check the profile [default]", true, false},
		{location, withTLS, "with http://", true, false},
		{location, answering(403, "<Error><Code>AccessDenied</Code></Error>"), "allow s3:", true, true},
		{location, answering(400, "<Error><Code>AuthorizationHeaderMalformed</Code><Region>eu-west-1</Region></Error>"), "--s3-region eu-west-1", true, false},
		{location, answering(403, "<Error><Code>RequestTimeTooSkewed</Code></Error>"), "clocks", false, false},
		{location, answering(507, "<Error><Code>Full</Code><Message>a\nb</Message></Error>"), `Full (a\nb)`, false, false},
		{location, refusing("AccessDenied", strings.Repeat("arn:", 60)+" kms:Decrypt"), "kms:Decrypt", true, true},
		{location, refusing("InvalidObjectState", "in Glacier"), "in Glacier); restore it", true, true},
		{location, refusing("InvalidAccessKeyId", "the key is disabled"), "the key is disabled", true, false},
		{location, refusing("SignatureDoesNotMatch", s3test.SecretKey), "(SignatureDoesNotMatch)", true, false},
		{location, refusing("IncompleteSignature", s3test.SecretKey), "(IncompleteSignature)", true, true},
		{location, answering(401, s3test.SecretKey), "allow s3:", true, true},
		{location, answering(418, s3test.SecretKey), "a working S3 server", false, false},
	} {
		for method, err := range callAll(t.Context(), open(t, c.location, c.options)) {
			if text := fmt.Sprint(err); !strings.Contains(text, c.want) || strings.Contains(text, s3test.SecretKey) ||
				blob.IsPermanent(err) != c.permanent || errors.Is(err, fs.ErrPermission) != c.denied || errors.Is(err, fs.ErrNotExist) {
				t.Errorf("%s = %v (permanent: %v), want %q (permanent: %v, denied: %v)", method, err, blob.IsPermanent(err), c.want, c.permanent, c.denied)
			}
		}
	}
}

func testPutBesideDelete(t *testing.T, server *s3test.Server) {
	for _, deletes := range []bool{true, false} {
		var denied atomic.Bool
		stores := make(chan blob.Store, 1)
		o := server.Options()
		o.Endpoint = serve(t, func(w http.ResponseWriter, r *http.Request) {
			if r.Method != http.MethodPut || denied.Swap(true) {
				relay(server).ServeHTTP(w, r)
				return
			}
			if deletes {
				if err := (<-stores).Delete(r.Context(), "a/old"); err != nil {
					t.Error(err)
				}
			}
			http.Error(w, "<Error><Code>AccessDenied</Code></Error>", http.StatusForbidden)
		})

		s := open(t, server.Bucket(t), o)
		stores <- s
		if err := put(t.Context(), s, "a/new", []byte("data")); (err == nil) != deletes {
			t.Errorf("beside a delete: %t: got %v", deletes, err)
		}
	}
}

func testPrivateCA(t *testing.T, server *s3test.Server) {
	front := httptest.NewUnstartedServer(relay(server))
	front.Config.ErrorLog = log.New(io.Discard, "", 0)
	front.StartTLS()
	defer front.Close()
	location, o := server.Bucket(t), server.Options()
	o.Endpoint = front.URL
	if _, err := open(t, location, o).List(t.Context(), ""); !blob.IsPermanent(err) || !strings.Contains(err.Error(), "--s3-cacert") {
		t.Errorf("List without the CA = %v", err)
	}
	o.CACert = filepath.Join(t.TempDir(), "ca.pem")
	if err := os.WriteFile(o.CACert, pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: front.Certificate().Raw}), 0o600); err != nil {
		t.Fatal(err)
	}
	mustPut(t, open(t, location, o), "a", "x")
}

func testKeysFile(t *testing.T, server *s3test.Server) {
	file := filepath.Join(t.TempDir(), "credentials")
	s := open(t, server.Bucket(t), withEnv(server, "AWS_SHARED_CREDENTIALS_FILE", file, "AWS_PROFILE", "backup"))
	const head = "[backup]\naws_access_key_id = " + s3test.AccessKey + "\naws_secret_access_key "
	for _, c := range []struct{ text, want string }{
		{head + s3test.SecretKey, "malformed"},
		{head + "= former-secret", "rejects the keys"},
		{head + "= " + s3test.SecretKey, "<nil>"},
	} {
		if err := os.WriteFile(file, []byte(c.text), 0o600); err != nil {
			t.Fatal(err)
		}
		if got := fmt.Sprint(put(t.Context(), s, "a", nil)); !strings.Contains(got, c.want) || strings.Contains(got, s3test.SecretKey) {
			t.Errorf("Put = %s, want %s", got, c.want)
		}
	}
}

func testIAM(t *testing.T, server *s3test.Server) {
	var requests atomic.Int32
	mock := serve(t, func(w http.ResponseWriter, r *http.Request) {
		requests.Add(1)
		if !strings.HasSuffix(r.URL.Path, "/backup") {
			fmt.Fprint(w, "backup") // serves as the session's token and as the list of roles
			return
		}
		fmt.Fprintf(w, `{"Code":"Success","AccessKeyId":%q,"SecretAccessKey":%q,"Expiration":%q}`, s3test.AccessKey, s3test.SecretKey, time.Now().Add(time.Hour).Format(time.RFC3339))
	})
	location := server.Bucket(t)
	o := withEnv(server, "AWS_EC2_METADATA_SERVICE_ENDPOINT", mock, "AWS_ACCESS_KEY_ID", "unknown", "AWS_SECRET_ACCESS_KEY", "unknown")
	if err := put(t.Context(), open(t, location, o), "a", nil); !blob.IsPermanent(err) || requests.Load() > 0 {
		t.Errorf("without the flag, Put = %v after %d requests for keys", err, requests.Load())
	}
	o.IAM = true
	s := open(t, location, o)
	mustPut(t, s, "a", "x")
	first := requests.Load()
	mustPut(t, s, "b", "x")
	if first == 0 || requests.Load() != first {
		t.Errorf("the first Put made %d requests for keys, and both made %d", first, requests.Load())
	}

	o = withEnv(server, "AWS_EC2_METADATA_SERVICE_ENDPOINT", serve(t, func(_ http.ResponseWriter, r *http.Request) { <-r.Context().Done() }))
	o.IAM, o.StallTimeout = true, 50*time.Millisecond
	if err := put(t.Context(), open(t, location, o), "a", nil); err == nil || !strings.Contains(err.Error(), "--s3-iam") {
		t.Errorf("with a silent metadata service, Put = %v", err)
	}
}

func testBrokenDownload(t *testing.T, server *s3test.Server) {
	o := server.Options()
	o.Region, o.Endpoint = "us-east-1", serve(t, func(w http.ResponseWriter, r *http.Request) {
		w.Header().Set("Last-Modified", time.Now().UTC().Format(http.TimeFormat))
		w.Header().Set("Content-Length", "10")
		fmt.Fprint(w, "half")
		w.(http.Flusher).Flush()
		if strings.HasSuffix(r.URL.Path, "/stalls") {
			<-r.Context().Done()
		}
	})
	if _, err := get(t.Context(), open(t, "s3://bucket", o), "breaks"); err == nil || errors.Is(err, io.ErrUnexpectedEOF) || !strings.Contains(err.Error(), "connection closed") {
		t.Errorf("reading half an object = %v, want an error that blames the connection", err)
	}
	o.StallTimeout = 100 * time.Millisecond
	if _, err := get(t.Context(), open(t, "s3://bucket", o), "stalls"); !errors.Is(err, blob.ErrStalled) {
		t.Errorf("reading a stalled object = %v, want ErrStalled", err)
	}
}

func testOutage(t *testing.T, server *s3test.Server) {
	location, o := server.Bucket(t), server.Options()
	patient := open(t, location, o)
	mustPut(t, patient, "kept", "x")
	o.Region, o.StallTimeout = "us-east-1", 100*time.Millisecond

	server.Freeze()
	for method, err := range callAll(t.Context(), open(t, location, o)) {
		if !errors.Is(err, blob.ErrStalled) || blob.IsPermanent(err) {
			t.Errorf("frozen: %s = %v, want ErrStalled", method, err)
		}
	}
	ctx, cancel := context.WithTimeout(t.Context(), 50*time.Millisecond)
	defer cancel()
	for method, err := range callAll(ctx, patient) {
		if !errors.Is(err, context.DeadlineExceeded) {
			t.Errorf("frozen: %s = %v, want the context's error", method, err)
		}
	}
	server.Thaw()
	wantList(t, patient, "kept", blob.Object{Name: "kept", Size: 1})

	server.Stop()
	for method, err := range callAll(t.Context(), open(t, location, server.Options())) {
		if err == nil || blob.IsPermanent(err) || !strings.Contains(err.Error(), server.URL+" is running") {
			t.Errorf("stopped: %s = %v, want a temporary error that names the server", method, err)
		}
	}
	server.Restart()
	wantList(t, patient, "kept", blob.Object{Name: "kept", Size: 1})
}
