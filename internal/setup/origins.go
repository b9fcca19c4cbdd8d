package setup

import (
	"context"
	"encoding/json"
	"net/url"
	"strings"
)

// Origin is a variable with its value and where the value comes from. "tf-hosts env" prints it.
type Origin struct {
	Variable
	// Value is masked if it is a secret or a submission, or contains a password.
	Value string
	// From is FromFlag, FromEnvironment, FromFile or FromDefault.
	From string
}

const mask = "********"

// Origins returns all variables. If the setup file cannot be read, it returns an error and the
// variables without the values of the file.
func Origins(ctx context.Context, o Options) ([]Origin, error) {
	file, err := rawFile(ctx, o)
	var origins []Origin
	for _, v := range Variables() {
		origin := Origin{Variable: v}
		origin.Value, origin.From = o.Env.Lookup(v.Name)
		if name, given := o.Env.secretFile(v.Name); given {
			origin.Value, origin.From = name, FromFlag
		}
		if origin.From == FromDefault {
			origin.Value = v.Default
			if v.Name == "TF_HTTP_ADDRESS" && namesServer(file) {
				origin.Value = defaultAddress
			}
			if _, ok := valueAt(file, "$.state"); ok && v.Name == "TF_HTTP_ADDRESS" {
				origin.Value = ""
			}
			if value, ok := valueAt(file, v.Key); ok {
				origin.Value, origin.From = value, FromFile
			}
		}
		origins = append(origins, masked(origin))
	}
	return origins, err
}

// namesServer reports whether a setup file has settings for a state server. Its address then has a
// default.
func namesServer(file any) bool {
	object, _ := file.(map[string]any)
	return object["http_backend"] != nil || object["self_backend"] != nil || object["bootstrap"] == true
}

// masked hides the value of a secret, but not the name of a file with one.
func masked(o Origin) Origin {
	switch {
	case o.Secret && o.From == FromEnvironment:
		o.Value = mask
	case o.Name == "DEPLOYMENT" && IsSubmission(o.Value):
		o.Value = mask
	case strings.HasSuffix(o.Name, "_ADDRESS"):
		if u, err := url.Parse(o.Value); err != nil {
			o.Value = mask
		} else if u.User != nil {
			u.User = url.User(mask)
			o.Value = u.String()
		}
	}
	return o
}

// IsSubmission reports whether DEPLOYMENT is JSON and not the path of a file. A list is not a
// valid submission either, but must not be printed as if it were a path.
func IsSubmission(deployment string) bool {
	text := strings.TrimSpace(deployment)
	return strings.HasPrefix(text, "{") || strings.HasPrefix(text, "[")
}

func rawFile(ctx context.Context, o Options) (any, error) {
	path, data, err := read(ctx, o)
	if err != nil {
		return nil, err
	}
	var found problems
	value, ok := parse("$", data, &found)
	if !ok {
		return nil, found.err(path)
	}
	return value, nil
}

// valueAt returns the value at a Variable.Key in the file as text.
func valueAt(file any, key string) (string, bool) {
	if key == "" {
		return "", false
	}
	value := file
	for part := range strings.SplitSeq(strings.TrimPrefix(key, "$."), ".") {
		object, _ := value.(map[string]any)
		value = object[part]
	}
	switch v := value.(type) {
	case string:
		return v, v != ""
	case json.Number:
		return v.String(), true
	case bool:
		return "1", v
	}
	return "", false
}
