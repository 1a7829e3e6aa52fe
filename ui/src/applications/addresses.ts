/** Computes the addresses of Apps, Ingresses, HTTPRoutes and Services. */
import { type Reference, referenceTo } from "../diagnosis/finding";
import type { Gateway, HttpRoute, Ingress, Service } from "../diagnosis/objects";
import { ingressBackends } from "../diagnosis/routes";
import type { AppObject } from "../releases/types";
import type { Address } from "./application";

/** A route's backend Service, as `namespace/name`. `address` is unset until a gateway serves the route. */
export interface RouteTarget {
  service: string;
  via: Reference;
  address?: Address;
}

/** Returns a URL for each host in an App's status: HTTPS, which is listed first, if the host has a certificate. */
export function appAddresses({ status }: AppObject, via: Reference): Address[] {
  return (status?.hosts ?? []).flatMap(({ urls = [], secretName }) => {
    const url = urls.at(secretName ? 0 : -1) ?? "";
    const [, scheme, host, port] = /^(https?):\/\/([^/:]+)(?::(\d+))?\/?$/.exec(url) ?? [];
    if (!scheme || !host) return [];
    const defaultPort = scheme === "https" ? 443 : 80;
    return [webAddress(scheme, host, Number(port ?? defaultPort), "/", via)];
  });
}

/** Returns one target per Ingress backend. */
export function ingressTargets(ingress: Ingress): RouteTarget[] {
  const via = referenceTo("networking.k8s.io/v1", "Ingress", ingress);
  const gateways = ingress.status?.loadBalancer?.ingress ?? [];
  const gateway = gateways.find(({ ports = [] }) => ports.every((port) => !port.error)) ?? gateways[0];
  // Coracle gateways report the HTTP and HTTPS ports, followed by those on 127.0.0.1 if they differ.
  const ports = gateway?.ports?.map(({ port }) => port) ?? [];
  return ingressBackends(ingress).map(({ host, path, backend }) => {
    const [http = 80, https = 443] = ports.length === 4 && /(^|\.)localhost$/.test(host ?? "") ? ports.slice(2) : ports;
    const isSecure = ingress.spec.tls?.some(({ hosts }) => hosts?.some((pattern) => matchesHost(pattern, host)));
    const name = host ?? gateway?.hostname ?? gateway?.ip;
    const address =
      gateway && name ? webAddress(isSecure ? "https" : "http", name, isSecure ? https : http, path, via) : undefined;
    return { service: `${via.namespace}/${backend.service?.name}`, via, address };
  });
}

/** Returns one target per backend and served host. `gateways` is keyed by `namespace/name`. */
export function httpRouteTargets(route: HttpRoute, gateways: ReadonlyMap<string, Gateway>): RouteTarget[] {
  const via = referenceTo("gateway.networking.k8s.io/v1", "HTTPRoute", route);
  const endpoints = (route.spec.parentRefs ?? []).flatMap(({ name, namespace = via.namespace, sectionName }) => {
    const gateway = gateways.get(`${namespace}/${name}`);
    const listeners = gateway?.spec.listeners.filter(
      (it) => /^HTTPS?$/.test(it.protocol) && (sectionName ?? it.name) === it.name,
    );
    return (listeners ?? []).flatMap(({ hostname, port, protocol }) => {
      const own = route.spec.hostnames?.filter((host) => !hostname || matchesHost(hostname, host));
      const hosts = own ?? [hostname ?? gateway?.status?.addresses?.[0]?.value];
      return hosts.flatMap((host) => (host ? [{ scheme: protocol.toLowerCase(), host, port }] : []));
    });
  });
  return (route.spec.rules ?? []).flatMap(({ matches, backendRefs = [] }) =>
    backendRefs.flatMap(({ name, namespace = via.namespace }): RouteTarget[] => {
      const target = { service: `${namespace}/${name}`, via };
      const path = matches?.[0]?.path?.value ?? "/";
      const targets = endpoints.map(({ scheme, host, port }) => ({
        ...target,
        address: webAddress(scheme, host, port, path, via),
      }));
      return targets.length > 0 ? targets : [target];
    }),
  );
}

/** Returns any load balancer or node port addresses, followed by the cluster DNS addresses. */
export function serviceAddresses(service: Service, nodeAddress: string | undefined): Address[] {
  const via = referenceTo("v1", "Service", service);
  const balancer = service.status?.loadBalancer?.ingress?.[0];
  const ports = service.spec.ports ?? [];
  const external = ports.flatMap(({ name, port, nodePort, protocol = "TCP", appProtocol }) => {
    const host = balancer?.hostname ?? balancer?.ip ?? (nodePort ? nodeAddress : undefined);
    if (!host) return [];
    const scheme = port === 443 || /^https/.test(appProtocol ?? name ?? "") ? "https" : "http";
    const address = webAddress(scheme, host, balancer ? port : (nodePort ?? port), "/", via);
    return [protocol === "TCP" ? address : { text: `${address.text}/${protocol}`, via }];
  });
  return [...external, ...ports.map(({ port }) => ({ text: `${via.name}.${via.namespace}.svc:${port}`, via }))];
}

function webAddress(scheme: string, host: string, port: number, path: string, via: Reference): Address {
  const authority =
    (host.includes(":") ? `[${host}]` : host) + (port === (scheme === "https" ? 443 : 80) ? "" : `:${port}`);
  // The path may be a regular expression, so use only its literal prefix.
  const plain = /^\/[\w\-./~%]*?(?=\.?[^\w\-./~%]|$)/.exec(path)?.[0] ?? "/";
  const text = authority + (plain === "/" ? "" : plain);
  return /^[\w.:[\]-]+$/.test(authority) ? { text, url: `${scheme}://${authority}${plain}`, via } : { text, via };
}

function matchesHost(pattern: string, host = ""): boolean {
  return pattern === host || (pattern.startsWith("*.") && host.endsWith(pattern.slice(1)));
}
