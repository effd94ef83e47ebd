// Package musterpb holds the schemas of Muster's own gRPC services, and the code that `make proto`
// generates from them. The file extensions.proto lists what Muster adds to etcd's services.
//
// The schemas describe released bytes. Fields and methods may be added, but not changed. A service
// may be removed only if released clients work without it, as they do with Publisher, whose name
// must not be reused.
//
// Members serve the services on their client URLs, with the same authentication as etcd's services.
package musterpb

import "google.golang.org/protobuf/reflect/protoregistry"

// The generated code registers its descriptors here instead of globally. A program may link both
// the SDK and its own client generated from these schemas, and protobuf panics at startup if a name
// is registered twice.
var (
	files = new(protoregistry.Files)
	types = new(protoregistry.Types)
)
