//! The `kind` drop-in, with the command lines of the tools that call kind.

use std::io::{Read as _, Write as _};
use std::net::TcpStream;

use anyhow::ensure;
use coracle_cluster::LoopbackBlock;
use coracle_test_support::tool;
use coracle_testkit::eventually;

use super::{HELLO, User};

const HEADER: &str = "kind: Cluster\napiVersion: kind.x-k8s.io/v1alpha4";

#[test]
fn supports_the_commands_of_pytest_kind_and_kind_action() {
    let Some(_) = tool("kubectl") else { return };
    let user = User::new();
    assert!(
        user.run("mv bin/kind bin/kind-v0.17.0; ln -s kind-v0.17.0 bin/kind; kind-v0.17.0 version")
            .starts_with("kind v0.")
    );
    assert_eq!(user.expect(0, "kind get clusters"), (String::new(), "No kind clusters found.\n".to_owned()));
    let create = "kind create cluster --name=ci --wait=60s --image=kindest/node:v1.34.1 --kubeconfig=own --verbosity=0";
    assert!(user.expect(0, &format!("touch own; {create}")).1.contains("Set kubectl context to \"kind-ci\""));
    assert!(user.expect(1, create).1.contains("node(s) already exist for a cluster with the name \"ci\""));
    assert_eq!(user.run("kind get clusters; KIND_CLUSTER_NAME=ci kind get nodes"), "ci\nci-control-plane\n");
    assert_eq!(user.run("kind get kubeconfig -n ci"), user.read("own"));
    assert!(!user.path("kubeconfig").exists());

    let found = user.run(
        "kind export kubeconfig -n ci; kubectl --context kind-ci get storageclass standard; kubectl version",
    );
    assert!(found.contains("Server Version: v1.34."), "{found}");
    assert_eq!(user.run("kind export logs logs --name ci"), "logs\n");
    assert!(user.path("logs/coracle.log").exists() && user.path("logs/objects/core/nodes.yaml").exists());

    user.run("kind delete cluster --name ci; kind delete cluster --name ci");
    assert!(!user.read("own").contains("kind-ci") && !user.read("kubeconfig").contains("kind-ci"));
    assert!(user.temporary_files().is_empty());
}

#[test]
fn loads_webassembly_images_and_skips_those_with_rules() {
    let user = User::new();
    user.write("rules.yaml", "rules: [{images: [example.com/operator], simulate: {}}]");
    user.write("bin/docker", "#!/bin/sh\nexec coracle image save --data-dir docker -o \"$3\" \"$4\"");
    user.run(&format!(
        "for name in a b; do coracle image load --data-dir docker {HELLO} $name:v1; done
        chmod +x bin/docker; docker save -o b.tar b:v1
        CORACLE_IMAGE_RULES=rules.yaml kind create cluster"
    ));
    let (_, warnings) = user.expect(0, "kind load docker-image a:v1 example.com/operator:v0.0.1 --name kind");
    assert!(warnings.contains("warning: image example.com/operator:v0.0.1 was not loaded"), "{warnings}");
    assert!(!warnings.contains("error:"), "{warnings}");
    let images = user.run(
        "cat b.tar | kind load image-archive /dev/stdin; env $(coracle cluster env kind) coracle image ls",
    );
    assert!(images.contains("/a:v1") && images.contains("/b:v1"), "{images}");
    assert!(user.expect(1, "kind load docker-image other").1.contains("hint: for a Linux image"));
    assert!(user.expect(1, "kind load docker-image a:v1 --nodes x").1.contains("unknown node"));

    // A static site needs no toolchain.
    let guide = include_str!("../../../../../../docs/guides/ci/go-operators.md");
    let commands = guide.split("```").find(|block| block.starts_with("sh\ncoracle build")).unwrap();
    let (_, notes) = user.expect(0, &format!("mkdir site; cd site; touch index.html{}", &commands[2..]));
    assert!(notes.contains("does not run the Dockerfile") && notes.contains("app:v1\" loaded"), "{notes}");
    let built = user.run(
        "ln -sf coracle bin/docker; (docker tag example.com/app:v1 coracle.local/default/c; docker rmi example.com/app:v1
        docker push coracle.local/default/c; coracle image load coracle.local/default/c
        docker save coracle.local/default/c | kind load image-archive /dev/stdin) >&2; coracle image built ls",
    );
    assert!(built.contains("default/c:latest") && !built.contains("app:v1"), "{built}");
}

#[test]
fn load_compiles_with_the_compiler_and_code_cache_of_the_cluster() {
    let user = User::new();
    user.run(
        "CORACLE_CODE_CACHE_DIR=code CORACLE_UP_FLAGS=--compiler=winch kind create cluster
        printf '\\0asm\\1\\0\\0\\0' >empty.wasm; coracle image load --data-dir other empty.wasm empty
        coracle image save --data-dir other -o empty.tar empty; kind load image-archive empty.tar",
    );
    let count = || user.run("ls code/*-*").lines().count();
    assert_eq!(count(), 1);
    // This command uses Cranelift, whose code has another entry.
    user.run("CORACLE_CODE_CACHE_DIR=code coracle image compile --data-dir other empty");
    assert_eq!(count(), 2);
}

#[tokio::test]
async fn honors_nodes_port_mappings_and_mounts() {
    let Some(_) = tool("kubectl") else { return };
    let user = User::new();
    let addresses = LoopbackBlock::reserve().unwrap();
    let nodes = format!(
        "nodes:
- role: control-plane
  kubeadmConfigPatches: ['{{kind: InitConfiguration, nodeRegistration: {{kubeletExtraArgs: {{node-labels: a=b}}}}}}']
  extraPortMappings: [{{containerPort: 30080, hostPort: 30080, listenAddress: {}}}]
- role: worker
  labels: {{tier: web}}
  extraMounts: [{{hostPath: ./shared, containerPath: /in, readOnly: true}}, {{hostPath: shared, containerPath: /out}}]",
        addresses.first()
    );
    user.write(
        "kind.yaml",
        &format!("{HEADER}\nname: two\nnetworking: {{disableDefaultCNI: true}}\n{nodes}"),
    );
    let (_, warnings) =
        user.expect(0, "mkdir shared; echo text >shared/file; kind create cluster -q --config - <kind.yaml");
    assert!(warnings.starts_with("warning: ignoring networking.disableDefaultCNI"), "{warnings}");
    let selected = user.run(
        "for l in a=b,node-role.kubernetes.io/control-plane tier=web; do kubectl get no -o name -l $l; done",
    );
    assert_eq!(selected, "node/two-control-plane\nnode/two-worker\n");

    user.write(
        "pod.yaml",
        "---\n{apiVersion: v1, kind: Pod, metadata: {name: copy}, spec: {restartPolicy: Never,
        volumes: [{name: a, hostPath: {path: /in}}, {name: b, hostPath: {path: /out}}, {name: c, hostPath: {path: /etc}}],
        containers: [{name: c, image: 'busybox:1.28',
          command: [sh, -c, 'cat /a/file /c/passwd >/b/copy; echo >/a/denied; true'],
          volumeMounts: [{name: a, mountPath: /a}, {name: b, mountPath: /b}, {name: c, mountPath: /c}]}]}}",
    );
    user.run(concat!("kubectl apply -f pod.yaml -f ", env!("CORACLE_ROOT"), "/wasm-samples/hello.yaml"));
    user.run(
        "kubectl wait pod/copy --for=jsonpath={.status.containerStatuses[0].state.terminated} --timeout 120s",
    );
    assert!(user.read("shared/copy") == "text\n" && !user.path("shared/denied").exists());
    let placed = user.run("kubectl get pods -o jsonpath={..nodeName}");
    assert!(!placed.contains("control-plane"), "{placed}");
    let responds = || async {
        let mut stream = TcpStream::connect((addresses.first(), 30080))?;
        let mut response = String::new();
        stream.write_all(b"GET / HTTP/1.1\r\nHost: a\r\nConnection: close\r\n\r\n")?;
        stream.read_to_string(&mut response)?;
        ensure!(response.contains("Hello from hello-"), "{response}");
        Ok(())
    };
    eventually("the mapped port", responds).await.unwrap();

    assert!(
        user.expect(1, "kind create cluster --name other --config kind.yaml")
            .1
            .contains("failed to map host port")
    );
    user.run("kind delete clusters two");
    assert!(TcpStream::connect((addresses.first(), 30080)).is_err() && user.path("shared/file").exists());
}

// Threat model: Kubelet tokens
#[test]
fn behaves_as_kind_does() {
    let (Some(_), Some(_)) = (tool("kubectl"), tool("curl")) else { return };
    let user = User::new();
    let create = "CORACLE_IMAGE_RULES=rules.yaml kind --image kindest/node:v1.25.0 create cluster";
    user.write("rules.yaml", "rules: [{images: ['*'], simulate: {}}]");
    assert!(user.expect(1, create).1.contains("CORACLE_EMULATED_VERSION"));
    user.run(&format!("CORACLE_EMULATED_VERSION=1.33 {create}"));
    user.write(
        "objects.yaml",
        "---
{apiVersion: networking.k8s.io/v1, kind: IngressClass, metadata: {name: nginx}, spec: {controller: k8s.io/ingress-nginx}}
---
{apiVersion: v1, kind: PersistentVolumeClaim, metadata: {name: a},
  spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Pi}}}}
---
{apiVersion: v1, kind: Pod, metadata: {name: a}, spec: {
  containers: [{name: c, image: ingress-nginx/controller, args: [--watch-ingress-without-class=true]}],
  volumes: [{name: v, persistentVolumeClaim: {claimName: a}}]}}",
    );
    user.run(
        "kubectl create clusterrolebinding a --clusterrole system:monitoring --serviceaccount default:default
        kubectl apply -f objects.yaml; kubectl create ingress a --rule /a=a:80
        kubectl wait ingress/a --for=jsonpath={.status.loadBalancer.ingress[0].ip} --timeout 60s",
    );
    assert_eq!(user.run("kubectl get ingress/a -o jsonpath={.spec.ingressClassName}"), "");
    // The pod's port leads to the gateway, which has no route for this path.
    let (_, error) = user.expect(1, "kubectl get --raw /api/v1/namespaces/default/pods/a:80/proxy/b");
    assert!(error.contains("NotFound"), "{error}");
    assert!(!user.run("kubectl get crds -o name").contains("gateway"));
    assert!(user.run("kubectl get pods -A -l k8s-app=kindnet -o name").contains("kindnet"));
    let codes = user.run(
        r#"at=$(kubectl get nodes -o 'jsonpath={..addresses[0].address}:{..kubeletEndpoint.Port}')
        get() { curl -sk --noproxy '*' -o /dev/null -w '%{http_code} ' -H "Authorization: Bearer $1" https://$at/$2; }
        token=$(kubectl create token default); get $token metrics; get $token pods; get invalid metrics"#,
    );
    assert_eq!(codes, "200 403 401 ");
}

#[test]
fn rejects_public_port_mappings_with_host_commands() {
    let user = User::new();
    user.write(
        "rules.yaml",
        "rules: [{images: [app], namespaces: [default], hostCommand: {command: [/bin/sh]}}]",
    );
    user.write(
        "kind.yaml",
        &format!("{HEADER}\nnodes: [{{extraPortMappings: [{{containerPort: 80, listenAddress: 0.0.0.0}}]}}]"),
    );
    let (_, errors) =
        user.expect(1, "CORACLE_IMAGE_RULES=rules.yaml kind create cluster --config kind.yaml --retain");
    assert!(errors.contains("bound to loopback"), "{errors}");
    user.run("kind export logs logs");
    assert!(user.read("logs/coracle.log").contains("bound to loopback"));
}

#[test]
fn pods_see_what_they_see_in_kind() {
    let Some(_) = tool("kubectl") else { return };
    let user = User::new();
    user.write(
        "objects.yaml",
        "---
{apiVersion: v1, kind: ConfigMap, metadata: {name: a}, data: {key: old}}
---
{apiVersion: v1, kind: Pod, metadata: {name: reader}, spec: {restartPolicy: Never, volumes: [{name: v, configMap: {name: a}}],
  containers: [{name: c, image: busybox, volumeMounts: [{name: v, mountPath: /v}],
    command: [sh, -c, 'until grep new /v/key; do sleep 1; done']}]}}
---
{apiVersion: v1, kind: Pod, metadata: {name: loaded}, spec: {containers: [{name: c, image: '127.0.0.1:1/a:latest'}]}}",
    );
    user.run(
        "ln -s coracle bin/docker; kind create cluster --name spoke
        kind build node-image v1.34.0 --image local/node:test
        CORACLE_IMAGE_RULES=builtin kind create cluster --image local/node:test
        mkdir site; touch site/index.html; docker buildx create --name a --use
        docker buildx build -t 127.0.0.1:1/a --output=type=image --load site; kind load docker-image 127.0.0.1:1/a
        kubectl apply -f objects.yaml; kubectl wait pod/reader --for=condition=Ready --timeout=120s",
    );
    assert!(user.run("kubectl version").contains("Server Version: v1.34."));

    // The periodic refresh would take a minute.
    user.run(
        r#"kubectl patch configmap a -p '{"data": {"key": "new"}}'
        kubectl wait pod/reader --for=jsonpath={.status.phase}=Succeeded --timeout=40s"#,
    );
    // The tag implies `imagePullPolicy: Always`.
    let events = "kubectl get events --field-selector involvedObject.name=loaded";
    user.run(&format!(
        "for _ in $(seq 60); do {events} | grep 'Failed to pull' && exit; sleep 1; done; exit 1"
    ));

    let ready = user.run(
        r#"server=$(kind get kubeconfig --internal --name spoke | grep -o 'https://[^" ]*')
        kubectl run curl --image curlimages/curl --restart Never -- -sSk "$server/readyz" >&2
        kubectl wait pod/curl --for=jsonpath={.status.phase}=Succeeded --timeout=60s >&2; kubectl logs curl"#,
    );
    assert_eq!(ready.trim(), "ok");

    assert_eq!(user.run("docker stop -t 1 kind-control-plane"), "kind-control-plane\n");
    assert!(user.run("coracle cluster fault list").contains("kind-control-plane"));
    user.run("docker container start kind-control-plane");
    assert!(!user.run("coracle cluster fault list").contains("kind-control-plane"));
    assert!(user.expect(1, "docker stop other").1.contains("No such container"));
    let (_, errors) = user.expect(
        1,
        r#"record=$XDG_STATE_HOME/coracle/clusters/kind/cluster.json
        mv "$record" saved.json; echo corrupt >"$record"; trap 'mv saved.json "$record"' EXIT
        docker stop kind-control-plane"#,
    );
    assert!(errors.contains("failed to read"), "{errors}");

    assert!(user.expect(2, "docker build -t a -o type=local,dest=a site").1.contains("unsupported --output"));
}
