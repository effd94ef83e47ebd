package consul

import (
	"bytes"
	"encoding/json"
	"reflect"
)

// marshal is like json.Marshal, but encodes a list element by element. json.Marshal would grow one
// buffer to several times the size of the list, and then keep that buffer in a pool.
func marshal(v any) ([]byte, error) {
	list := reflect.ValueOf(v)
	if list.Kind() != reflect.Slice || list.Len() < 2 || list.Type().NumMethod() > 0 || list.Type().Elem().Kind() == reflect.Uint8 {
		return json.Marshal(v)
	}
	parts, separator := make([][]byte, 0, 2*list.Len()+1), []byte("[")
	comma := []byte(",")
	for i := range list.Len() {
		element, err := json.Marshal(list.Index(i).Addr().Interface())
		if err != nil {
			return nil, err
		}
		parts, separator = append(parts, separator, element), comma
	}
	return bytes.Join(append(parts, []byte("]")), nil), nil
}
