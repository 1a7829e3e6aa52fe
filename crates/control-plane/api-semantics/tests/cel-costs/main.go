// Records the cost that kube-apiserver estimates for each CEL expression in cases.txt.
// src/cel/estimate/tests.rs compares Coracle's estimates with the recorded ones.
//
// After adding a case or updating go.mod, run `go run .` in this directory. It rewrites the first column of
// cases.txt. CI does not build this module.
package main

import (
	"encoding/json"
	"fmt"
	"log"
	"os"
	"strings"

	"github.com/google/cel-go/cel"
	"k8s.io/apiextensions-apiserver/pkg/apis/apiextensions"
	v1 "k8s.io/apiextensions-apiserver/pkg/apis/apiextensions/v1"
	"k8s.io/apiextensions-apiserver/pkg/apiserver/schema"
	rules "k8s.io/apiextensions-apiserver/pkg/apiserver/schema/cel"
	"k8s.io/apiextensions-apiserver/pkg/apiserver/schema/cel/model"
	"k8s.io/apimachinery/pkg/util/version"
	limits "k8s.io/apiserver/pkg/apis/cel"
	"k8s.io/apiserver/pkg/cel/environment"
	"k8s.io/apiserver/pkg/cel/library"
	selectors "k8s.io/dynamic-resource-allocation/cel"
)

const casesFile = "cases.txt"

func main() {
	text, err := os.ReadFile(casesFile)
	if err != nil {
		log.Fatal(err)
	}

	// Admission policies have these in addition to what validation rules can use.
	env, err := environment.MustBaseEnvSet(environment.DefaultCompatibilityVersion()).Extend(environment.VersionedOptions{
		IntroducedVersion: version.MajorMinor(1, 0),
		EnvOptions:        []cel.EnvOption{cel.Variable("authorizer", library.AuthorizerType), library.JSONPatch()},
	})
	if err != nil {
		log.Fatal(err)
	}

	var self v1.JSONSchemaProps
	isSelector := false
	failed := false
	lines := strings.Split(string(text), "\n")
	for index, line := range lines {
		keyword, rest, _ := strings.Cut(strings.TrimSpace(line), " ")
		var err error
		switch keyword {
		case "", "#":
		case "device":
			isSelector = true
		case "schema":
			isSelector = false
			self = v1.JSONSchemaProps{Properties: map[string]v1.JSONSchemaProps{}}
			err = json.Unmarshal([]byte(rest), &self)
		case "field":
			name, definition, _ := strings.Cut(rest, " ")
			var field v1.JSONSchemaProps
			err = json.Unmarshal([]byte(definition), &field)
			self.Properties[name] = field
		default:
			var cost uint64
			if isSelector {
				cost, err = selectorCost(rest)
			} else {
				cost, err = ruleCost(env, self, rest)
			}
			lines[index] = fmt.Sprintf("%12d %s", cost, rest)
		}
		if err != nil {
			log.Printf("%s:%d: %v", casesFile, index+1, err)
			failed = true
		}
	}
	if failed {
		os.Exit(1)
	}

	if err := os.WriteFile(casesFile, []byte(strings.Join(lines, "\n")), 0o644); err != nil {
		log.Fatal(err)
	}
}

// ruleCost returns the maximum cost of one evaluation of a validation rule.
func ruleCost(env *environment.EnvSet, self v1.JSONSchemaProps, rule string) (uint64, error) {
	self.XValidations = v1.ValidationRules{{Rule: rule}}
	var internal apiextensions.JSONSchemaProps
	if err := v1.Convert_v1_JSONSchemaProps_To_apiextensions_JSONSchemaProps(&self, &internal, nil); err != nil {
		return 0, err
	}
	structural, err := schema.NewStructural(&internal)
	if err != nil {
		return 0, err
	}

	declared := model.SchemaDeclType(structural, false)
	results, err := rules.Compile(structural, declared, limits.PerCallLimit, env, rules.StoredExpressionsEnvLoader())
	if err != nil {
		return 0, err
	}
	if results[0].Error != nil {
		return 0, results[0].Error
	}
	return results[0].MaxCost, nil
}

// selectorCost returns the maximum cost of a DRA device selector.
func selectorCost(expression string) (uint64, error) {
	compiler := selectors.GetCompiler(selectors.Features{EnableConsumableCapacity: true})
	envType := environment.NewExpressions
	result := compiler.CompileCELExpression(expression, selectors.Options{EnvType: &envType})
	if result.Error != nil {
		return 0, result.Error
	}
	return result.MaxCost, nil
}
