// Known answers that Node.js generated. These keys are only for tests.
export const keys = [
  {
    pkcs8: 'MIIEvQIBADANBgkqhkiG9w0BAQEFAASCBKcwggSjAgEAAoIBAQC3Wehsir//czvw+NbUlWeLyGYtKauTwqhB1FZHqescyQAbix4laul4hVVqQCKA5GVY1sIpWp5hm0yDG+PPN/Em4jP/Zbb4w1dRa/ykQAUMDvqL31bf/1yfKFBmSM5u8YWBBjvXAf3ydG1KzQRqWK/ZUVBw0dC+5oku+Hbu9a0ZT9LSjFA5uJ/4o6AoWpOypjjoooJCjm87xNA8LKGCOXs99bcz1TyWabEJI/kQh0mutwEcWmh0m7AlM9U+4CiuPtEJfugKq7SPp5+skn8JInOISIInM5DDEvhvi/LZvx8r24XtS+VWIdt3l8uAe/pINYWtLvusY0ZBclb0NTBlMk+RAgMBAAECggEAAsh/TrWMejUmiW4fctUCswT4rbx45sCYC2A9xaIgjpXkJ7QOUvmri/UJPXo9om3VH8UMMx3qNNqB78MWB9XQnalPfP06gzd7afTCJ5o+W0CA1ooBIQGROD7rAQvjSwYwegXbYMzatJRsGA4dHla8LvjKMa/9qVGYbsw2vjNF6pIRSIgpWbKz5tnKiEbZCWPpUTbj02OQULSW5W9f1Zqgqi3l+b+XiIHNVKOqf+hRLwF/zRRDRhf5eGyPj+Z0XQcD1JPPsXQngW7YlAwNfuB5Jr8cAqyLVlyO/S9vSgk9+L7RiNOrz8qxvoG/QZgUnuMdNFSSu2hXNKjESa82f0gPQQKBgQDbV0hyo2orqbGvyOLrz3E99gYqoLMSym8fEfhwdokD5zpuIFnkdZAD/qPW2pfsNZJgi5kJ1v5PLZw+I/Pnf+Rv37Leo39rRvdN/xAQpjHoZ39hEacdfcEB+p9Z0SpKs9B9SpeUl9TtSeiV7IAhZbdSvbBIp+IE+C0MFh8GFV2KmwKBgQDV/sS2mYB6z6jssTdg3Pf6HPEGRhnc6xuL84ywnLxqefo3XZ0p9vhiuZfZHfWfpUI9Y6FPHUNk+15QkYDVeiNsOjzE9c3yWfIKsl9mfOSMLTEMR+dM+5k+i5ycprgRO5gCjQU50AB8Zquq6M0zIDMn0QFczRloUzUvWmaG+b0rQwKBgDGdBJ4pqJJHyBFi9zEvswW46JwrzVWqxIfaoL+PkF55pxXR64NptDGzH4wx1btwQrPj37ICF3QBdR35M+phW2KSzvrdMK0rWDUkRJX/gbp37rAeNhbNoyK3dePzFAXhtn8gqDjMPzWNSjbfT/w97cGhdoZ4sv88w7PALTRLEOWRAoGAFZ2yiS9gRweK7L3J9kLb2avqvNN/8Uzeb3iekYiDj83adJVENuT3miFdMVVRZlrvIfxaYv91u1GY6VKJTQcVZO1NDig2MXDcfjAeat/axj4aYj8xIhmYFTVNEJXWqgb3B+ruyDQ2mFpWpOD3OV7bS/5UwOcG1f7xtGLRUHkRnrkCgYEAk8Xfsug+a8udP7I5zun0hA5cK79RnisWf+3AaVBLH/QdkvaFQdqptpL4NEP9SnpNWDY6+hMCBOrTS1wEEUvnep4LG77ZYHigOgPhsYZA+Lc+yLi80DrhyXFjuI+BVnoa6/soiPDMMSFBwBkl5/VktwC5qPksl63R1JHm0CTX01I=',
    spki: 'MIIBIjANBgkqhkiG9w0BAQEFAAOCAQ8AMIIBCgKCAQEAt1nobIq//3M78PjW1JVni8hmLSmrk8KoQdRWR6nrHMkAG4seJWrpeIVVakAigORlWNbCKVqeYZtMgxvjzzfxJuIz/2W2+MNXUWv8pEAFDA76i99W3/9cnyhQZkjObvGFgQY71wH98nRtSs0Ealiv2VFQcNHQvuaJLvh27vWtGU/S0oxQObif+KOgKFqTsqY46KKCQo5vO8TQPCyhgjl7PfW3M9U8lmmxCSP5EIdJrrcBHFpodJuwJTPVPuAorj7RCX7oCqu0j6efrJJ/CSJziEiCJzOQwxL4b4vy2b8fK9uF7UvlViHbd5fLgHv6SDWFrS77rGNGQXJW9DUwZTJPkQIDAQAB',
    jwkDigest: 'eAewl+NMofy4gXKst+hLAPnUy9ny/K0eNqy+FSn5CSM=',
    signatures: [
      { algorithm: { name: 'RSASSA-PKCS1-v1_5', hash: 'SHA-256' }, signature: 'mY8vR4cGP2Aphnvwmzy+NkCA5gc2/dpPK2YaME3KPiRYQ9l+l59LWVmm4+fhkuk7zNIucbuEn1/yOOttldTSmctAdV+wVaE3YiKvSzjiUbzGQeEbO4uzjN6bELX3skk6bDEdVbsgmEXlfyPP+daJuPaoI7MEjgDDAvCzPqNouP2HgA4GurxbVGbQEMqbxDhPv0T/IrIT5JwoZuvK6ST5hsNKWbx5WChPDJMubMOWDanMue9PBs6tWaRKr5PUdwdEr+360BjcKpvZAC3esw4700tiuW7fDugP/HiOkr9ZnRWLVUtZLRei6N10+jm/1J3WvBObX41IURRKfJDJ4lttXw==' },
      { algorithm: { name: 'RSA-PSS', hash: 'SHA-256', saltLength: 32 }, signature: 's2NKFEeR2rov1qAhs5Ibe0qzvJwtGEduFeg7NV0x8x7yCaQhLA2Ed5NGKIPUolWnRMfSHCewxBH5wCF0i6u5JC9t7kcEIxhXG7VbKmhvd064VAc7Z5dLlO2ffxwq3lcTrcJxzDVWLcH5GvHTDQdo8jGqFrGU4iObT5KKFD8p+ms4DjiiwgOG00iz7GFhGj2w4ASwqvz2M12otAu1uNPIdgWBEMuz9X3NzRSec+IVHHDlEhqNQ+XriMQVCd34XPRXOyBLCjqj8WMVjMNCD8C33IrvvPMdOJjG4So361J0yG1GPWN6T/2rdShKXhJGRsu6SmngYoCOxk9sliC0gWHUNQ==' },
      { algorithm: { name: 'RSASSA-PKCS1-v1_5', hash: 'SHA-384' }, signature: 'Yg0cwnSoB2TDB53xp+4YCc2u92PH0RfXLkqwWyxaJtAnHzR2gi8PxCW4M48f9/Uzf618JzS/+O2OqULtf1vysT/nJQkHJupR0CAPuqhKnJfJ+SHtW/EKngz/S4gkCdWouyzW/ud965w4BcmU2Lct5Sb3bb2Q6gn7NIqIJwQ/QJ3wG/wizAoDzCC4i9rBp6lA5jIhg0CIJuP/UlOq8EgOWDfsXtYKGZqU8mOs4aL0zQ3WMcbiikffem7qnvZSvR+UblewCIslK5aOdD/K0FiAULbfVt+ZEYftXuHO/ok0UoFtv1XyGxuHvHlpL132o9k21zyt8uHHJbK32omggwjbOg==' },
      { algorithm: { name: 'RSA-PSS', hash: 'SHA-384', saltLength: 48 }, signature: 'OmijnXpM/kLliO6reO19Vw5AmN8lywIborCw/MMQOll05dHkNEclMwjiKGV3mVBmyXysQsj0s6mY4qbJ/auwgzj46fZf9cyBA9F2MQl/vxOOMa+npJO6VgNEzMO1e1M8NOnx/QOFw3IbVFGQ149bicCWMutwLu+NB8XSv2p06Jji2/dDyJDXV3wA0gWzqzK/igETn0JetIUkhRlIZ3wGi4me0ClfhVGMjU+YatUARZVHGiBREMBCPMq1j97umqkw44m0GxiqQ+iO9gbFYf5zUjuH5UiUF3fBi+s9yGF7FkuXWD7eORKnxd2+pX9cdObcZ3OY6KBmRszEjvyyreqhPw==' },
      { algorithm: { name: 'RSASSA-PKCS1-v1_5', hash: 'SHA-512' }, signature: 'btLs7pvZxibJftGM2Wf+Y4UYpjwBlOFpsIyekhmcPe21WTq2Enn8MqwzeT0OUy1lOfdjr50GgW+f4fMrb/jIz2c/cGOJ+KSIcGrpbdc4SN0MCO3b5T0z0F5bPJvSq7Ia8Mnred4Aly3+OJ1UoXtGc38DDhLnYTRvlEsvjn6xG+HsRdB9mKQkQUSAke+9iZoGxpZ0dFrOzzNZqkD847fq3xtWD84PBbwgHwbl1ynbFZQoNr4fmQnFL2EuzrSxNe+Lk/T27XVP2qeu+pUKmzMn+6LMWvuP0BSB0qXBFIDm7VyzAyiT7wqCHGanRHBdqMpy/C+7DBBrTycrnAD4feH51g==' },
      { algorithm: { name: 'RSA-PSS', hash: 'SHA-512', saltLength: 64 }, signature: 'lVcPr7XYQ/QwD2/edTDJEyLR7wrggAaM9nqPpg+kJR2v66qAXjn5ODi237RXxVsRGvsYPCgfBARwiG5t0z36bwHohBAsltTx9/sTAIJBrQR9AcVI0V9x5sYhjcdyXcT0R2xt1OQ7K3LsB8eSko6LzT8eT/DDId6I6OoDJ79/6Rt6+dqBWaG1QTskrK6132ev4m1Y7qe5Xxa9Ejtw3r1KUSZoCHaIR8n9G9AnuUhWgmmSzSt82Npn0GmNzSL0rF/bnbknsJMV7c9P4K4up3XSkSZbzZScCTCSB4qaXnNyoIIc/rfOq+AyvWf6I7sJeCCBI4+RRNnbRayypibDP1NDQA==' },
    ],
  },
  {
    pkcs8: 'MIGHAgEAMBMGByqGSM49AgEGCCqGSM49AwEHBG0wawIBAQQgJ6A/273KfNxG8yYjLu8Haf37Wbg0uSF1GJFeZuqdOR+hRANCAAT2P+9En5mhqUU0SJ6H0QVxq0qoOVKUumG8F1RNiZnfItG11aH9URoQA6SzNuTCNauvVHbGCYqlF1jz8bB/2Pgs',
    spki: 'MFkwEwYHKoZIzj0CAQYIKoZIzj0DAQcDQgAE9j/vRJ+ZoalFNEieh9EFcatKqDlSlLphvBdUTYmZ3yLRtdWh/VEaEAOkszbkwjWrr1R2xgmKpRdY8/Gwf9j4LA==',
    jwkDigest: 'sG74A/+zbbUR4M3ML7ZmBMcmWtpYEvgg/1O8+PjmutU=',
    signatures: [
      { algorithm: { name: 'ECDSA', namedCurve: 'P-256', hash: 'SHA-256' }, signature: 'mPQ4jhcBe7ZdPe6CBBID3/sbB2Urcu8k5NqPwTsBJHmp6czvQqixYGF4f4/DqYioN4iEOznYPtLXleSNYFIy9A==' },
    ],
  },
  {
    pkcs8: 'MIG2AgEAMBAGByqGSM49AgEGBSuBBAAiBIGeMIGbAgEBBDBB6F7kCIIJ5dCJ5ssnObIelfIiYixMp5s+yiX9fWask9dGkDsIA1CXTaitrcG6gOOhZANiAARKUp2yBMzVgTvGrxAozTcE2nq6w70sUdIwuyKmvv7AGSY2lYWzHZtUfaSNM3zBTV3zIxS5CAft7TgwuJxDw266VcynKEImg6G4aGF6H1jPeUD4lYX7h5fLLvm4LErhEI8=',
    spki: 'MHYwEAYHKoZIzj0CAQYFK4EEACIDYgAESlKdsgTM1YE7xq8QKM03BNp6usO9LFHSMLsipr7+wBkmNpWFsx2bVH2kjTN8wU1d8yMUuQgH7e04MLicQ8NuulXMpyhCJoOhuGhheh9Yz3lA+JWF+4eXyy75uCxK4RCP',
    jwkDigest: 'oeP75c7EPrtnm9qGctaseLHs7Q3CRLpZUnxeqo/j6ls=',
    signatures: [
      { algorithm: { name: 'ECDSA', namedCurve: 'P-384', hash: 'SHA-384' }, signature: 'qHJZSlNDZxusDe6sO1Ft9pw8Ne2W0A/tmVmszqt7xTPD+loC15DxK1GiwIbO5p3xwZz3AMwcwgSyDHhp3CuU8dkxyDtDf8XmrvB3aWGLlS+8kkJ1nJ6qGpw8ObqSS1S7' },
    ],
  },
  {
    pkcs8: 'MIHuAgEAMBAGByqGSM49AgEGBSuBBAAjBIHWMIHTAgEBBEIBOpPdbHDfsyyjC/lSjhySIMBPb8IKIa8OAFccMBxbU0mdHMdOS1Gmezgn6ss0jKx633nYSrSVqteheLykINhJzIWhgYkDgYYABABmEl8GxvY8LWmWE0RPrlznhrQiGEHZGPTG0lo9A2tz33pi+8TFyoiOjEk8XxKRztLxPVt9/wmQHKKxYtjh5L7FewCATsjvjf/qgm6WCBpmN2H2YG24GpP8rbFyp1UDZEBUC9LR2RET1mJ5uWWBEyBinT1W79+a4zTh1FFkC9QfXGWmnw==',
    spki: 'MIGbMBAGByqGSM49AgEGBSuBBAAjA4GGAAQAZhJfBsb2PC1plhNET65c54a0IhhB2Rj0xtJaPQNrc996YvvExcqIjoxJPF8Skc7S8T1bff8JkByisWLY4eS+xXsAgE7I743/6oJulggaZjdh9mBtuBqT/K2xcqdVA2RAVAvS0dkRE9ZiebllgRMgYp09Vu/fmuM04dRRZAvUH1xlpp8=',
    jwkDigest: 'ygehoZhZptVnpEmI2lR5VA7DkRISFFliLzVQOG1o4Pc=',
    signatures: [
      { algorithm: { name: 'ECDSA', namedCurve: 'P-521', hash: 'SHA-512' }, signature: 'AVVpTWs7uan8bQPqeVoitUd1JpzPrvaFDQEh+eWnYhy+1x3zfY3wiLYvNPtq1AXYDfTMyiC3yxtEIS+1Z889e0N6AA7BaLaWcTzUkPnu57J5SxqxlFUvYZdxIuuyfsjLnThQpOkR6KRYpXaCa/OX6yFdSd3Sg9OPjtF801Ad/luoogwy' },
    ],
  },
  {
    pkcs8: 'MC4CAQAwBQYDK2VwBCIEIN6e2iotMYGjiW6TKxyMGwOpBVSXMDwyI2wABbKVHMvH',
    spki: 'MCowBQYDK2VwAyEA97fg0FO5+IALmYOw/JJJfiddQjRz0aXuoyakItAsfEY=',
    jwkDigest: 'RVpQ7QjtQuX5eTyE87QGwMasNaXTj1bzmsgEFBVlNiM=',
    signatures: [
      { algorithm: { name: 'Ed25519' }, signature: 'vOQrwN8sM53YRe4Vce5IlUIV9SgFHN6cY7g5Slavyh3MtBOEfznKkBEiw7QukMcQkRzhLhd9JwjoSBkZCBodBg==' },
    ],
  },
];

export const answers = {
  PBKDF2: {
    bits: 'YywoEuRtRgQQK6dhjp1tfQ==',
    ciphertext: '8rSkx1XPHCk2UfYjuXrFy5t037oSXII=',
    mac: 'MOeANp0YAiUGmh3IeD9QDK2zmW7a5c0Xq3SYKbLHI6g=',
  },
  HKDF: {
    bits: 'BkqfW2cPqdlu+dLz6JM27Q==',
    ciphertext: '/WnmkNj8K2UOpDxzhucoACvO7r2hzFw=',
    mac: 'dvrSyQPjmrSU0Yp82QZWidByPsO47cZVqhwlvP1Bj6A=',
  },
};
