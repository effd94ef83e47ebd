// Package blob stores named objects in a folder or in an S3 bucket.
//
// Both kinds of [Store] behave alike. An object appears whole or not at all, and is durable when
// Put returns. A call that makes no progress ends with [ErrStalled]. Failed calls are left to the
// caller to repeat; [IsPermanent] tells it when that needs an operator's help first.
package blob

import (
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"net/http"
	"strings"
	"time"

	"github.com/spf13/pflag"
)

// maxPutAttempts bounds the attempts of a Put whose directory a concurrent Delete removes.
const maxPutAttempts = 10

// A Store holds objects. It is safe for concurrent use.
//
// An object's name consists of elements separated by slashes. No element may be empty, start with a
// dot or contain a backslash.
type Store interface {
	// Put stores the first size bytes of r, replacing any object of that name. It does not use r
	// after it returns. A Put that fails may still have stored the whole object.
	Put(ctx context.Context, name string, r io.ReaderAt, size int64) error
	// Get opens an object, or fails with [fs.ErrNotExist]. Reading ends when ctx is done.
	Get(ctx context.Context, name string) (io.ReadCloser, error)
	// List returns all objects whose names start with prefix, at any depth, sorted by name. With
	// a [DeniedError], it returns the objects that it could list.
	List(ctx context.Context, prefix string) ([]Object, error)
	// Delete removes an object. It succeeds if the object does not exist.
	Delete(ctx context.Context, name string) error
	// String returns the store's location, without secrets.
	String() string
}

// An Object is an entry of a listing.
type Object struct {
	Name string
	Size int64
	// BadLink marks an entry that is no object, but a symbolic link to a folder or to nothing. Such
	// links are not followed, because they could lead a prune out of the store.
	BadLink bool
}

// A DeniedError means that a listing lacks the contents of some folders.
type DeniedError struct {
	Prefixes []string // the folders, each with a final slash
	Err      error
}

func (e *DeniedError) Error() string { return e.Err.Error() }
func (e *DeniedError) Unwrap() error { return e.Err }

// Endpoint returns the URL of a store's server. It is empty for a folder and for Amazon S3.
func Endpoint(s Store) string {
	if b, ok := s.(*bucket); ok && b.endpoint != amazonEndpoint {
		return b.endpoint
	}
	return ""
}

// DefaultStallTimeout is the default of [Options.StallTimeout].
const DefaultStallTimeout = 30 * time.Second

// Options configure [Open]. Only StallTimeout applies to folders.
type Options struct {
	Endpoint string // the URL of the S3 server; the default is Amazon's
	Region   string
	CACert   string // a file with the CAs of the S3 server, instead of the system's
	// IAM allows asking the cloud's metadata or token service for keys.
	IAM bool
	// StallTimeout is how long a call may make no progress.
	StallTimeout time.Duration
	// Getenv reads the AWS_ variables. The default is the process's environment.
	Getenv func(string) string

	transport http.RoundTripper // replaces the network in tests
}

// AddFlags defines the --s3-* flags on flags and binds them to o.
func (o *Options) AddFlags(flags *pflag.FlagSet) {
	flags.StringVar(&o.Endpoint, "s3-endpoint", o.Endpoint, "`URL` of the S3 server, which may have a path (default: AWS_ENDPOINT_URL, or Amazon S3)")
	flags.StringVar(&o.Region, "s3-region", o.Region, "`region` of the S3 bucket (default: AWS_REGION, or ask the server)")
	flags.StringVar(&o.CACert, "s3-cacert", o.CACert, "verify the S3 server with the CA certificates in this `file`")
	flags.BoolVar(&o.IAM, "s3-iam", o.IAM, "get S3 keys from the cloud's metadata service or from a web identity token")
}

// Open returns the store at location, which is a folder's path, s3://BUCKET/PREFIX or the web address
// of a bucket. It neither creates the folder nor contacts a server.
func Open(location string, o Options) (Store, error) {
	if o.StallTimeout <= 0 {
		o.StallTimeout = DefaultStallTimeout
	}
	switch scheme, rest, isURL := strings.Cut(location, "://"); {
	case isURL && strings.EqualFold(scheme, "s3"):
		return openS3(rest, o)
	case isURL && (scheme == "http" || scheme == "https"):
		return openAddress(location, o)
	case !isURL && strings.HasPrefix(strings.ToLower(location), "s3:"):
		return nil, errors.New("malformed S3 location: write it as s3://BUCKET/PREFIX")
	case location == "":
		return nil, errors.New("the location is empty: give a folder or s3://BUCKET/PREFIX")
	case isURL:
		return nil, errors.New("unsupported kind of URL: give a folder or s3://BUCKET/PREFIX")
	}
	return openFolder(location, o)
}

// IsPermanent reports whether err will persist until an operator acts, as with denied access, a
// missing bucket or wrong keys. Errors for denied access also match [fs.ErrPermission].
func IsPermanent(err error) bool {
	return errors.Is(err, fs.ErrPermission) || errors.Is(err, errMisconfigured)
}

// errMisconfigured is the kind of the permanent errors other than denied access.
var errMisconfigured = errors.New("misconfigured storage")

// A kindError adds a kind, such as [fs.ErrPermission], to an error without changing its text.
type kindError struct {
	error
	kind error
}

func (e kindError) Unwrap() []error { return []error{e.error, e.kind} }

func validName(name string) bool {
	for element := range strings.SplitSeq(name, "/") {
		if element == "" || element[0] == '.' || strings.ContainsAny(element, "\\\x00") {
			return false
		}
	}
	return true
}

func checkName(name string) error {
	if !validName(name) {
		return kindError{fmt.Errorf("invalid object name %q", name), errMisconfigured}
	}
	return nil
}
