package blob

import (
	"cmp"
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"io/fs"
	"net/http"
	"net/url"
	"strings"

	"github.com/minio/minio-go/v7"

	"github.com/musterhq/muster/internal/base/clip"
	"github.com/musterhq/muster/internal/base/termescape"
)

var errInterrupted = errors.New("the connection closed in the middle of the object")

// A keysError is a failure to obtain keys.
type keysError struct{ err error }

func (e keysError) Error() string { return "no S3 keys: " + e.err.Error() }

// Unwrap hides a missing token file, which must not look like a missing object.
func (e keysError) Unwrap() error {
	if errors.Is(e.err, fs.ErrNotExist) {
		return errMisconfigured
	}
	return e.err
}

// A sourceError is a failure to read what is to be uploaded.
type sourceError struct{ error }

func (e sourceError) Unwrap() error { return e.error }

// explain adds the operation, a kind and a remedy to err. ctx is the context of the failed call.
func (b *bucket) explain(ctx context.Context, verb, name string, err error) error {
	if err == nil {
		return nil
	}
	return fmt.Errorf("cannot %s %s/%s: %w", verb, b, name, b.diagnose(ctx, verb, err))
}

func (b *bucket) diagnose(ctx context.Context, verb string, err error) error {
	if ctx.Err() != nil {
		if err = context.Cause(ctx); !errors.Is(err, ErrStalled) {
			return err
		}
	}
	if response, ok := errors.AsType[minio.ErrorResponse](err); ok && response.StatusCode != 0 && !errors.As(err, new(keysError)) {
		return b.diagnoseResponse(verb, response)
	}
	if errors.As(err, new(keysError)) {
		return fmt.Errorf("%w; %s", err, b.keysHelp)
	}
	if urlErr, ok := errors.AsType[*url.Error](err); ok {
		err = urlErr.Err // its URL repeats the name
	}
	switch {
	case errors.As(err, new(sourceError)):
		return err
	case errors.As(err, new(*tls.CertificateVerificationError)):
		return kindError{fmt.Errorf("%w; check --s3-endpoint, and give the server's CA in --s3-cacert", err), errMisconfigured}
	case errors.Is(err, http.ErrSchemeMismatch):
		return kindError{errors.New("the server does not use TLS; start --s3-endpoint with http://"), errMisconfigured}
	}
	return fmt.Errorf("%w; check that the S3 server at %s is running and reachable", err, b.endpoint)
}

// permissions names what a bucket policy must allow for each verb.
var permissions = map[string]string{"read": "s3:GetObject and s3:ListBucket", "write": "s3:PutObject", "list": "s3:ListBucket", "delete": "s3:DeleteObject"}

func (b *bucket) diagnoseResponse(verb string, r minio.ErrorResponse) error {
	fail := func(kind error, format string, args ...any) error {
		return kindError{errors.New(termescape.Sprintf(format, args...)), kind}
	}
	code, reason := clip.After(r.Code, maxServerText), serverReason(r)
	answer := code
	if reason != "" {
		answer += ": " + reason
	}

	switch {
	case code == minio.NoSuchKey:
		return fs.ErrNotExist
	case code == minio.NoSuchBucket:
		return fail(errMisconfigured, "the bucket does not exist at %s; create it, or check its name and --s3-endpoint", b.endpoint)
	case code == "RequestTimeTooSkewed":
		return errors.New("the clocks of this host and the S3 server differ too much; correct the wrong one")
	case code == "InvalidAccessKeyId", code == "SignatureDoesNotMatch", code == "ExpiredToken", code == "InvalidToken", code == "InvalidTokenId":
		b.keys.Expire() // the next call reads the file or asks the service again
		return fail(errMisconfigured, "the server rejects the keys (%s); %s", answer, b.keysHelp)
	case code == minio.AuthorizationHeaderMalformed, code == minio.InvalidRegion, code == "PermanentRedirect", code == "IllegalLocationConstraintException":
		if r.Region != "" {
			return fail(errMisconfigured, "the bucket is in another region; use --s3-region %s",
				clip.After(r.Region, maxServerText))
		}
		return fail(errMisconfigured,
			"the server rejects the region (%s); give the bucket's region in --s3-region", answer)
	case code == "InvalidObjectState":
		return fail(fs.ErrPermission, "the object is not readable (%s); restore it from its archive storage class, "+
			"and exempt the backups from the lifecycle rule that moved it", answer)
	case r.StatusCode == http.StatusForbidden, r.StatusCode == http.StatusUnauthorized:
		b.keys.Expire()
		if reason != "" && !strings.EqualFold(strings.TrimSuffix(reason, "."), "access denied") {
			return fail(fs.ErrPermission, "access denied (%s); unless that names another cause, "+
				"allow %s for these keys", answer, permissions[verb])
		}
		return fail(fs.ErrPermission, "access denied (%s); allow %s for these keys", code, permissions[verb])
	case r.StatusCode == http.StatusBadRequest && strings.Contains(r.Message, "HTTP request to an HTTPS server"):
		return fail(errMisconfigured, "the server requires TLS; start --s3-endpoint with https://")
	case !isS3Error(r):
		return errors.New(termescape.Sprintf("the server answered %s; check that %s is a working S3 server", code, b.endpoint))
	default:
		return errors.New(termescape.Sprintf("the server answered %s (%s); check the S3 server at %s",
			code, cmp.Or(reason, "no reason"), b.endpoint))
	}
}

// isS3Error reports whether the response had the body of an S3 error.
func isS3Error(r minio.ErrorResponse) bool {
	return !strings.HasPrefix(r.Code, fmt.Sprint(r.StatusCode))
}

// serverReason returns the server's message, unless that may repeat the request and thus its session
// token, as that of a signature error or an arbitrary page may.
func serverReason(r minio.ErrorResponse) string {
	if !isS3Error(r) || strings.Contains(r.Code, "Signature") {
		return ""
	}
	return clip.After(strings.TrimSpace(r.Message), maxServerReason)
}

// These bound the texts from the server. Amazon's reasons name the cause after two long ARNs.
const (
	maxServerText   = 200
	maxServerReason = 800
)
