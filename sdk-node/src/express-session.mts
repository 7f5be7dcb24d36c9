/** The adapter for `import`. There is one copy of its class, however the package is loaded. */

export * from './express-session.js';
