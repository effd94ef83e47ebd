package v3json

import (
	"errors"
	"path"
	"strings"
	"sync"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protodesc"
	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/reflect/protoregistry"
	"google.golang.org/protobuf/types/descriptorpb"
	"google.golang.org/protobuf/types/dynamicpb"
)

// textTypes derives message types that have string fields in place of bytes fields. A derived type
// has the same protobuf encoding as its original. The types are created on first use.
type textTypes struct {
	mu    sync.Mutex
	files protoregistry.Files // guarded by mu
}

// newMessage returns an empty message of the type derived from d, which has string fields in place
// of bytes fields. It returns nil for protobuf's well-known types.
func (t *textTypes) newMessage(d protoreflect.MessageDescriptor) (proto.Message, error) {
	if isWellKnown(d.ParentFile()) {
		return nil, nil //nolint:nilnil // no text type is needed
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	if err := t.add(d.ParentFile()); err != nil {
		return nil, err
	}
	text, err := t.files.FindDescriptorByName(d.FullName())
	if err != nil {
		return nil, err
	}
	return dynamicpb.NewMessage(text.(protoreflect.MessageDescriptor)), nil //nolint:forcetypeassert // a name keeps its kind
}

func isWellKnown(f protoreflect.FileDescriptor) bool {
	return strings.HasPrefix(string(f.Package()), "google.") || strings.HasPrefix(string(f.Package()), "grpc.")
}

// add registers a variant of a .proto file that has string fields in place of bytes fields. It
// registers the file's imports first.
func (t *textTypes) add(f protoreflect.FileDescriptor) error {
	if _, err := t.files.FindFileByPath(f.Path()); !errors.Is(err, protoregistry.NotFound) {
		return err
	}
	needs := make([]string, f.Imports().Len())
	for i := range needs {
		var err error
		need := f.Imports().Get(i).FileDescriptor
		if need.IsPlaceholder() {
			// etcd's files are imported by their full paths, but registered under their base names.
			if need, err = protoregistry.GlobalFiles.FindFileByPath(path.Base(need.Path())); err != nil {
				return err
			}
		}
		if err = t.add(need); err != nil {
			return err
		}
		needs[i] = need.Path()
	}
	if !isWellKnown(f) {
		p := protodesc.ToFileDescriptorProto(f)
		p.Dependency = needs
		bytesToStrings(p.MessageType)
		var err error
		if f, err = protodesc.NewFile(p, &t.files); err != nil {
			return err
		}
	}
	return t.files.RegisterFile(f)
}

func bytesToStrings(messages []*descriptorpb.DescriptorProto) {
	for _, m := range messages {
		for _, f := range m.Field {
			if f.GetType() == descriptorpb.FieldDescriptorProto_TYPE_BYTES {
				f.Type = descriptorpb.FieldDescriptorProto_TYPE_STRING.Enum()
			}
		}
		bytesToStrings(m.NestedType)
	}
}
