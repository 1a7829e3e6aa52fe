// The clock and the event loop statistics of `node:perf_hooks`, which metrics libraries read.
import { rejects, unsupported } from '../errors.js';
import { idleTime, now } from '../loop.js';

/** Samples are rounded to this many digits, which bounds the number of distinct ones. */
const SIGNIFICANT_DIGITS = 3;

export default function performance({ binding, require }) {
  const { constants, milestones } = binding;
  const setMilestone = (name, value) => (milestones[constants[`NODE_PERFORMANCE_MILESTONE_${name}`]] = value);
  milestones.fill(-1);
  setMilestone('TIME_ORIGIN', 0);
  return {
    now,
    loopIdleTime: () => idleTime,
    createELDHistogram(resolution, samplesEachIteration) {
      if (samplesEachIteration) throw unsupported('monitorEventLoopDelay with samplePerIteration');
      return new DelayHistogram(resolution, require('timers'));
    },
    markBootstrapComplete() {
      setMilestone('TIME_ORIGIN_TIMESTAMP', (Date.now() - now()) * 1000);
      setMilestone('BOOTSTRAP_COMPLETE', now() * 1e6);
      setMilestone('LOOP_START', now() * 1e6);
    },
    // These concern only events of the garbage collector and of HTTP/2, which are never reported.
    setupObservers() {},
    updateGarbageCollectionTracking() {},
  };
}

/** The intervals between the runs of a timer, in nanoseconds. */
class DelayHistogram {
  /** How often each value has occurred. */
  #counts = new Map();
  #timer;

  constructor(resolution, { clearInterval, setInterval }) {
    this.stop = () => clearInterval(this.#timer);
    this.start = () => {
      let previous = now();
      const sample = () => {
        const value = Number(((now() - previous) * 1e6).toPrecision(SIGNIFICANT_DIGITS));
        this.#counts.set(value, (this.#counts.get(value) ?? 0) + 1);
        previous = now();
      };
      this.#timer = setInterval(sample, resolution).unref();
    };
  }

  #sum(term) {
    return this.#counts.entries().reduce((total, [value, count]) => total + term(value) * count, 0);
  }

  count = () => this.#sum(() => 1);
  exceeds = () => 0;
  max = () => this.percentile(100);
  mean = () => this.#sum((value) => value) / this.count();
  min = () => this.percentile(0);
  reset = () => this.#counts.clear();

  stddev() {
    const mean = this.mean();
    return Math.sqrt(this.#sum((value) => (value - mean) ** 2) / this.count());
  }

  percentile(percent) {
    let remaining = (this.count() * percent) / 100;
    const values = [...this.#counts.keys()].sort((left, right) => left - right);
    return values.find((value) => (remaining -= this.#counts.get(value)) <= 0) ?? 0;
  }
}

// Any other statistic throws an error that names it.
Object.setPrototypeOf(
  DelayHistogram.prototype,
  new Proxy({}, { get: (_, name) => rejects(`Histogram.${String(name)}`) }),
);
