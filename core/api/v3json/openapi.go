package v3json

import (
	"net/http"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"

	"github.com/musterhq/muster/internal/base/openapi"
)

type schema = map[string]any

// OpenAPI describes the routes for keys. If other servers than that of the document serve them, servers
// must hold their URLs.
func OpenAPI(servers ...string) []byte {
	all := messageSchemas{}
	describe := func(path, id, summary string, request, response proto.Message) openapi.Operation {
		return openapi.Operation{
			Method: http.MethodPost, Path: path, ID: id, Summary: summary, Servers: servers,
			Request:  all.message(request.ProtoReflect().Descriptor()),
			Response: all.message(response.ProtoReflect().Descriptor()),
		}
	}

	watch := describe("/v3/watch", "watchKeys", "Watch keys; the response has one JSON object on each line",
		&pb.WatchRequest{}, &pb.WatchResponse{})
	watch.Response = objectSchema(schema{"result": watch.Response, "error": schema{"type": "object"}})
	return openapi.Schemas{All: all}.Document(
		objectSchema(schema{"code": schema{"type": "integer"}, "message": schema{"type": "string"}}),
		describe("/v3/kv/range", "getKeys", "Read a key or a range", &pb.RangeRequest{}, &pb.RangeResponse{}),
		describe("/v3/kv/put", "putKey", "Write a key", &pb.PutRequest{}, &pb.PutResponse{}),
		describe("/v3/kv/deleterange", "deleteKeys", "Delete a key or a range",
			&pb.DeleteRangeRequest{}, &pb.DeleteRangeResponse{}),
		describe("/v3/kv/txn", "transact", "Compare and change keys atomically", &pb.TxnRequest{}, &pb.TxnResponse{}),
		watch,
	)
}

func objectSchema(properties schema) schema {
	return schema{"type": "object", "properties": properties}
}

// messageSchemas holds the schemas of messages by name. A schema is nil while it is being built.
type messageSchemas map[string]any

func (all messageSchemas) message(m protoreflect.MessageDescriptor) schema {
	name := "Etcd" + string(m.Name())
	switch s, known := all[name]; {
	case !known:
		all[name] = nil
		properties := schema{}
		for i := range m.Fields().Len() {
			f := m.Fields().Get(i)
			value := all.value(f)
			if f.IsList() {
				value = schema{"type": "array", "items": value}
			}
			properties[string(f.Name())] = value
		}
		all[name] = objectSchema(properties)
	case s == nil: // some generators cannot handle recursive types
		return schema{"type": "object", "description": "A nested " + name + "."}
	}
	return schema{"$ref": "#/components/schemas/" + name}
}

func (all messageSchemas) value(f protoreflect.FieldDescriptor) schema {
	switch f.Kind() {
	case protoreflect.MessageKind:
		return all.message(f.Message())
	case protoreflect.EnumKind:
		var names []protoreflect.Name
		for i := range f.Enum().Values().Len() {
			names = append(names, f.Enum().Values().Get(i).Name())
		}
		return schema{"type": "string", "enum": names}
	case protoreflect.BoolKind:
		return schema{"type": "boolean"}
	case protoreflect.BytesKind:
		return schema{"type": "string", "format": "byte"}
	case protoreflect.StringKind:
		return schema{"type": "string"}
	default:
		return schema{"type": "string", "description": "A 64-bit integer in decimal."}
	}
}
