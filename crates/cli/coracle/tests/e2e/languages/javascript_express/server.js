// An ordinary Express application, with views, sessions, PostgreSQL and WebSockets.
const { readFileSync } = require('node:fs');
const express = require('express');
const session = require('express-session');
const { Pool } = require('pg');
const { WebSocketServer } = require('ws');

const pool = new Pool({ connectionString: process.env.DATABASE_URL, ssl: { ca: readFileSync('ca.txt') } });
const app = express().set('view engine', 'ejs');
app.use(session({ secret: 'secret', resave: false, saveUninitialized: false }));

app.get('/visit', async (request, response) => {
  const { rows } = await pool.query('SELECT $1::text AS user, ssl FROM pg_stat_ssl WHERE pid = pg_backend_pid()', ['<Zoë>']);
  request.session.visits = (request.session.visits ?? 0) + 1;
  response.render('index', { visits: request.session.visits, user: rows[0].user, isEncrypted: rows[0].ssl });
});

// This request ends only when the process gets SIGTERM, so others must overlap with it.
app.get('/until-stopped', (_request, response) => {
  console.log('waiting for SIGTERM');
  process.once('SIGTERM', () => response.send('stopping'));
});

const server = app.listen(process.env.PORT);
process.on('SIGTERM', () => server.close(() => pool.end()));

new WebSocketServer({ server, perMessageDeflate: true }).on('connection', (socket) => {
  socket.on('message', (message) => setTimeout(() => socket.send(`${message}`.toUpperCase()), 10));
});
