// Reports how Go parses each input, for differential.rs.
//
// The argument names a format. Standard input is a JSON list of cases, each a list of strings, and standard
// output is the list of results. A rejected input has the result null, unless its error message is compared.
package main

import (
	"encoding/base64"
	"encoding/hex"
	"encoding/json"
	"log"
	"os"
	"regexp"
	"time"

	"k8s.io/client-go/util/jsonpath"
)

var formats = map[string]func(input []string) any{
	"base64": func(input []string) any {
		data, err := base64.StdEncoding.DecodeString(input[0])
		if err != nil {
			return err.Error()
		}
		return []string{base64.StdEncoding.EncodeToString(data)}
	},
	"time": func(input []string) any {
		return []any{reformat(time.RFC3339, input[0]), reformat("2006-01-02T15:04:05.000000Z07:00", input[0])}
	},
	"duration": func(input []string) any {
		duration, err := time.ParseDuration(input[0])
		if err != nil {
			return nil
		}
		return duration
	},
	"json": func(input []string) any {
		data, err := hex.DecodeString(input[0])
		check(err)
		var value any
		if json.Unmarshal(data, &value) != nil {
			return nil
		}
		return []any{value}
	},
	"regexp": func(input []string) any {
		pattern, err := regexp.Compile(input[0])
		if err != nil {
			return err.Error()
		}
		results := []any{}
		for _, text := range input[1:] {
			found := append([]string{}, pattern.FindAllString(text, -1)...)
			results = append(results, []any{pattern.MatchString(text), found})
		}
		return results
	},
	"jsonpath": func(input []string) any {
		path := jsonpath.New("").AllowMissingKeys(true)
		if path.Parse("{"+input[0]+"}") != nil {
			return nil
		}
		var object any
		check(json.Unmarshal([]byte(input[1]), &object))
		results, err := path.FindResults(withIntegers(object))
		if err != nil || len(results[0]) == 0 {
			return []any{}
		}
		return []any{results[0][0].Interface()}
	},
}

// reformat returns a time in UTC, or nil if Go cannot parse either the input or its own output.
func reformat(layout, text string) any {
	parsed, err := time.Parse(layout, text)
	if year := parsed.UTC().Year(); err != nil || year < 0 || year > 9999 {
		return nil
	}
	return parsed.UTC().Format(layout)
}

// withIntegers converts whole numbers to int64, as they are in a custom resource.
func withIntegers(value any) any {
	switch typed := value.(type) {
	case float64:
		if whole := int64(typed); float64(whole) == typed {
			return whole
		}
	case []any:
		for index, item := range typed {
			typed[index] = withIntegers(item)
		}
	case map[string]any:
		for key, member := range typed {
			typed[key] = withIntegers(member)
		}
	}
	return value
}

func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}

func main() {
	var cases [][]string
	check(json.NewDecoder(os.Stdin).Decode(&cases))
	results := []any{}
	for _, input := range cases {
		results = append(results, formats[os.Args[1]](input))
	}
	check(json.NewEncoder(os.Stdout).Encode(results))
}
